package consuming_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

const boundDirectly = "short-lived queue is bound directly"

func expiringIn(milliseconds int64) amqp.Table {
	return amqp.Table{"x-queue-type": "classic", "x-expires": milliseconds}
}

// subscribe declares an exclusive queue, and binds it with BindTemporary.
func subscribe(t *testing.T, l *ladder.Ladder, ch *amqp.Channel, destinations ...string) string {
	t.Helper()
	q, err := ch.QueueDeclare("", false, true, true, false, nil)
	require.NoError(t, err)
	require.NoError(t, l.BindTemporary(fixture.Unhurried(t), ch, q.Name, destinations...))
	return q.Name
}

// sendThroughALevel publishes n messages that wait for one unit.
func sendThroughALevel(t *testing.T, l *ladder.Ladder, p *ladder.Publisher, destination string, n int) {
	t.Helper()
	batch := make([]ladder.Message, n)
	for i := range batch {
		batch[i] = ladder.Message{Destination: destination, Delay: l.Config().Unit}
	}
	assert.NoError(t, p.PublishBatch(fixture.Unhurried(t), batch, fixture.Internals.WholeDelay()))
}

// passedSharedEntry reports whether a message has come through the shared entry queue.
func passedSharedEntry(l *ladder.Ladder, d amqp.Delivery) bool {
	return d.Exchange == entry.SharedQueue(l.String())
}

func take(t *testing.T, ch *amqp.Channel, queue string) (d amqp.Delivery) {
	t.Helper()
	require.True(t, testwait.Poll(testwait.Limit, func() (found bool) {
		var err error
		d, found, err = ch.Get(queue, true)
		require.NoError(t, err)
		return found
	}), "no message in %s", queue)
	return d
}

func TestLeavingSubscribersDelayNoOthers(t *testing.T) {
	t.Parallel()
	const burst = 1000
	l, url := twoLevels(t), brokertest.VHost(t)
	// Like the default of Amazon MQ.
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(testwait.Context(t), fixture.VHostOf(t, url), "hosted", brokertest.Policy{
		Pattern: ".*", ApplyTo: "queues", Definition: map[string]any{"max-length": 8_000_000, "overflow": "reject-publish"},
	}))
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "archive", "news")
	fixture.DeclareBound(t, ch, l, "billing", "billing")
	stays := fixture.Collect(t, ch, l, subscribe(t, l, ch, "news"))
	var leave []func() error
	for i := range 3 {
		conn, queue := fixture.OpenConnection(t, url), fmt.Sprint("pod-", i)
		subscribe(t, l, fixture.ChannelOn(t, conn), "news")
		_, err := fixture.OpenChannel(t, url).QueueDeclare(queue, true, true, false, false, nil)
		require.NoError(t, err)
		leave = append(leave, conn.Close, fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, Destinations: []string{"news"}},
			func(context.Context, *ladder.Delivery) error { return nil }))
	}

	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	var running sync.WaitGroup
	running.Go(func() { sendThroughALevel(t, l, p, "news", burst) })
	for i, stop := range leave {
		stays.WaitFor(t, 50*(i+1))
		running.Go(func() { assert.NoError(t, stop()) })
	}
	running.Wait()
	sendThroughALevel(t, l, p, "billing", 1)

	fixture.WaitForCount(t, url, "billing", 1)
	fixture.AllArrived(t, burst, stays)
	fixture.AllArrived(t, burst, fixture.Collect(t, fixture.OpenChannel(t, url), l, "archive"))
	assert.Zero(t, fixture.MessageCount(t, url, l.ParkingQueue()))
	for _, a := range stays.List() {
		require.Equal(t, "news", a.Destination)
		require.Empty(t, a.Deaths)
	}
}

func TestFullShortLivedQueueFailsNoPublish(t *testing.T) {
	t.Parallel()
	const messages = 10
	l, url := twoLevels(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "archive", "news")
	_, err := ch.QueueDeclare("full", false, true, true, false, amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	require.NoError(t, err)
	require.NoError(t, l.BindTemporary(fixture.Unhurried(t), ch, "full", "news"))
	healthy := subscribe(t, l, ch, "news")

	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	for i := range messages {
		require.NoError(t, p.Publish(testwait.Context(t), "news", amqp.Publishing{MessageId: fmt.Sprint(i)}))
	}
	for i := range messages {
		d := l.ParseDelivery(take(t, ch, healthy))
		assert.Equal(t, fmt.Sprint(i), d.MessageId, "in order, and once")
		assert.Equal(t, "news", d.Destination)
	}
	fixture.WaitForCount(t, url, "archive", messages)
}

// A consumer and an operator choose the route by the queue's declaration.
func TestOnlyShortLivedQueuesUseTheSharedEntry(t *testing.T) {
	t.Parallel()
	classic := amqp.Table{"x-queue-type": "classic"}
	for name, test := range map[string]struct {
		queue              string
		arguments          amqp.Table
		autoDelete, shared bool
	}{
		"auto-delete":          {arguments: classic, autoDelete: true, shared: true},
		"a long name":          {queue: strings.Repeat("n", 240), arguments: classic, autoDelete: true, shared: true},
		"a name beyond ASCII":  {queue: "größe", arguments: classic, autoDelete: true, shared: true},
		"expires in an hour":   {arguments: expiringIn(anHour), shared: true},
		"drops its oldest":     {arguments: amqp.Table{"x-queue-type": "classic", "x-expires": int32(600_000), "x-max-length": 9}, shared: true},
		"expires later":        {arguments: expiringIn(anHour + 1)},
		"rejects when full":    {arguments: amqp.Table{"x-queue-type": "classic", "x-max-length": 9, "x-overflow": "reject-publish"}, autoDelete: true},
		"quorum, and expiring": {arguments: amqp.Table{"x-queue-type": "quorum", "x-expires": anHour}},
		"permanent":            {arguments: classic},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.MustLadder(t, ladder.Config{Levels: 1, Unit: 10 * time.Millisecond}), brokertest.VHost(t)
			ch, queue := fixture.Declare(t, l, url), test.queue+"-pod"
			_, err := ch.QueueDeclare(queue, true, test.autoDelete, false, false, test.arguments)
			require.NoError(t, err)
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
			o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(url)})
			require.NoError(t, err)
			defer o.Close()

			require.NoError(t, o.Bind(testwait.Context(t), queue, "by-operator"))
			sendThroughALevel(t, l, p, "by-operator", 1)
			assert.Equal(t, test.shared, passedSharedEntry(l, take(t, ch, queue)), "operator")

			got := make(chan *ladder.Delivery, 1)
			fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, Destinations: []string{"by-consumer"}},
				func(_ context.Context, d *ladder.Delivery) error {
					got <- d
					return nil
				})
			sendThroughALevel(t, l, p, "by-consumer", 1)
			assert.Equal(t, test.shared, passedSharedEntry(l, fixture.Receive(t, got).Delivery), "consumer")
			assert.Equal(t, test.shared, hasQueue(t, url, entry.SharedQueue(l.String())))
		})
	}
}

func TestMessagesAreParkedAfterTheLastSubscriber(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	first, last := subscribe(t, l, ch, "news", "sport"), subscribe(t, l, ch, "news", "weather")

	_, err := ch.QueueDelete(first, false, false, false)
	require.NoError(t, err)
	sendThroughALevel(t, l, p, "news", 1)
	assert.Equal(t, "news", l.ParseDelivery(take(t, ch, last)).Destination)
	sendThroughALevel(t, l, p, "sport", 1)
	assert.Equal(t, "sport", l.ParseDelivery(take(t, ch, l.ParkingQueue())).Destination)

	require.NoError(t, l.Unbind(testwait.Context(t), ch, last, "news"))
	sendThroughALevel(t, l, p, "news", 1)
	assert.Equal(t, "news", l.ParseDelivery(take(t, ch, l.ParkingQueue())).Destination)

	// Another subscriber's messages don't reach a queue that was unbound.
	next := subscribe(t, l, ch, "news")
	sendThroughALevel(t, l, p, "news", 1)
	take(t, ch, next)
	sendThroughALevel(t, l, p, "weather", 1)
	assert.Equal(t, "weather", l.ParseDelivery(take(t, ch, last)).Destination)
}

func TestSubscriberJoinsWhileTheLastOneLeaves(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	channels := []*amqp.Channel{fixture.Declare(t, l, url), fixture.OpenChannel(t, url)}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	queue := subscribe(t, l, channels[0], "news")
	for round := range 20 {
		old, leaves, joins := queue, channels[round%2], channels[1-round%2]
		var leaving sync.WaitGroup
		leaving.Go(func() {
			time.Sleep(time.Duration(round) * time.Millisecond) // meets another step of the binding in each round
			_, err := leaves.QueueDelete(old, false, false, false)
			assert.NoError(t, err)
		})
		queue = subscribe(t, l, joins, "news")
		leaving.Wait()
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "news", 0, amqp.Publishing{}))
		take(t, joins, queue)
	}
	assert.Zero(t, fixture.MessageCount(t, url, l.ParkingQueue()))
}

// Another program binds the same queue directly, before and after the consumer has started.
func TestConsumerRemovesTheDirectBindingOfAShortLivedQueue(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	_, err := ch.QueueDeclare("pod", true, false, false, false, expiringIn(anHour))
	require.NoError(t, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(url), ManagementURL: brokertest.For(t).Broker.ManagementURL()})
	require.NoError(t, err)
	defer o.Close()
	hasOneRoute := func() bool {
		report, err := o.Survey(testwait.Context(t))
		require.NoError(t, err)
		return len(report.Destinations) == 2 && len(report.Notes) == 0 // the second destination is for retries
	}

	require.NoError(t, l.Bind(testwait.Context(t), ch, "pod", "news"))
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: "pod", Destinations: []string{"news"}, QueueArguments: expiringIn(anHour)})
	require.NoError(t, err)
	fixture.Internals.BinderOf(c).SetRenewInterval(50 * time.Millisecond)
	fixture.StartConsumer(t, c, func(context.Context, *ladder.Delivery) error { return nil })
	assert.True(t, testwait.Poll(testwait.Limit, hasOneRoute))
	require.NoError(t, l.Bind(testwait.Context(t), ch, "pod", "news"))
	assert.True(t, testwait.Poll(testwait.Limit, hasOneRoute))
}

func TestShortLivedQueueIsBoundDirectlyIfItMust(t *testing.T) {
	t.Parallel()
	const noEntries = `^(?!.*level-entry)`
	for name, test := range map[string]struct {
		config      ladder.Config
		permissions [3]string
		warnings    int
	}{
		"no permission for entry queues": {permissions: [3]string{noEntries, noEntries, noEntries}, warnings: 1},
		"no permission to read it":       {permissions: [3]string{".*", ".*", noEntries}, warnings: 1},
		"a ladder without entry queues":  {config: ladder.Config{Name: strings.Repeat("n", 129)}, warnings: 1},
		"classic levels can't be stuck":  {config: ladder.Config{QueueType: ladder.Classic}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test.config.Levels, test.config.Unit = 1, 10*time.Millisecond
			l, url := fixture.MustLadder(t, test.config), brokertest.VHost(t)
			if p := test.permissions; p[0] != "" {
				url = fixture.AsUser(t, url, p[0], p[1], p[2])
			}
			var log fixture.LockedBuffer
			connection := fixture.Patient(url)
			connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
			var got fixture.Arrivals
			fixture.Start(t, l, ladder.ConsumerConfig{Connection: connection, Queue: "pod", Destinations: []string{"news", "sport"}, QueueArguments: expiringIn(anHour)},
				func(_ context.Context, d *ladder.Delivery) error {
					got.Add(d, "pod")
					return nil
				})
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
			sendThroughALevel(t, l, p, "news", 1)
			sendThroughALevel(t, l, p, "sport", 1)
			assert.Zero(t, fixture.AllArrived(t, 2, &got))
			assert.Equal(t, test.warnings, strings.Count(log.String(), boundDirectly), log.String())
		})
	}
}

func TestUnbindNeedsOnlyThePermissionsOfBind(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	fixture.DeclareBound(t, fixture.Declare(t, l, url), l, "mailer")
	restricted := fixture.AsUser(t, url, "^$", "^mailer$", `\.delivery$`)
	ch := fixture.OpenChannel(t, restricted)
	require.NoError(t, l.Bind(testwait.Context(t), ch, "mailer", "news", "sport"))
	require.NoError(t, l.Unbind(testwait.Context(t), ch, "mailer", "news", "sport"))

	var log fixture.LockedBuffer
	connection := fixture.Patient(restricted)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	o, err := ops.New(ops.Config{Ladder: l, Connection: connection})
	require.NoError(t, err)
	defer o.Close()
	require.NoError(t, o.Unbind(testwait.Context(t), "mailer", "news"))
	assert.Contains(t, log.String(), "may remove only direct bindings")

	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	sendThroughALevel(t, l, p, "news", 1)
	sendThroughALevel(t, l, p, "sport", 1)
	fixture.WaitForCount(t, url, l.ParkingQueue(), 2)
}

func TestRefusedDestinationLeavesNoRoute(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	ch, vhost := fixture.Declare(t, l, url), fixture.VHostOf(t, url)
	asUser := fixture.AsUser(t, url, ".*", ".*", ".*")
	require.NoError(t, brokertest.For(t).Broker.PermitTopics(ctx, "user-"+vhost, vhost, l.DeliveryExchange(), ".*", "news$"))
	conn := fixture.OpenConnection(t, asUser) // RabbitMQ 4.4 closes a user's connections when the permissions change
	own := fixture.ChannelOn(t, conn)
	queue := subscribe(t, l, own, "news")
	require.ErrorIs(t, l.BindTemporary(ctx, fixture.ChannelOn(t, conn), queue, "secret"), ladder.ErrAccessRefused)

	entitled := subscribe(t, l, ch, "secret")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	sendThroughALevel(t, l, p, "secret", 1)
	take(t, ch, entitled)
	sendThroughALevel(t, l, p, "news", 1)
	assert.Equal(t, "news", l.ParseDelivery(take(t, own, queue)).Destination)
}

func TestBindTemporaryRefuses(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	require.Error(t, l.BindTemporary(ctx, nil, "pod", "news"))
	require.ErrorIs(t, l.BindTemporary(ctx, fixture.OpenChannel(t, url), "pod", "news"), ladder.ErrTopologyMissing)
	assert.False(t, hasQueue(t, url, entry.SharedQueue(l.String())), "without a ladder")

	ch := fixture.Declare(t, l, url)
	require.ErrorIs(t, l.BindTemporary(ctx, ch, "", "news"), ladder.ErrInvalidConfig)
	queue := subscribe(t, l, ch)
	require.ErrorIs(t, l.BindTemporary(ctx, ch, queue, "news.#", "news", l.RetryDestination(queue)), ladder.ErrInvalidDestination)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	sendThroughALevel(t, l, p, "news", 1)
	assert.True(t, passedSharedEntry(l, take(t, ch, queue)))
	sendThroughALevel(t, l, p, l.RetryDestination(queue), 1)
	assert.False(t, passedSharedEntry(l, take(t, ch, queue)), "a retry")
}
