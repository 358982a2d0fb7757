package operating_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestFullQueueDelaysNoOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, c, full := s.ladder, fixture.Patient(s.url), sameHoldingQueue(s.ladder, "full", "healthy")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c})
	_, stop := retrying(t, l, ladder.ConsumerConfig{Connection: c, Queue: full, Destinations: []string{full}, QueueArguments: refusing()})
	require.NoError(t, stop())
	healthy, _ := retrying(t, l, ladder.ConsumerConfig{Connection: c, Queue: "healthy", Destinations: []string{"healthy"}})

	for sent := 50; sent <= 100; sent += 50 { // a quorum queue accepts a burst beyond its limit
		sendMany(t, p, l, 50, full, "healthy")
		assert.Zero(t, fixture.AllArrived(t, 2*sent, healthy))
	}
	require.LessOrEqual(t, fixture.MessageCount(t, s.url, full), 50)
	assert.Zero(t, fixture.AllArrived(t, 100, fixture.Collect(t, fixture.ChannelOn(t, s.conn), l, full)), "when it has room again")
}

func TestRetriesOfAFullQueueDelayNoOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, c := s.ladder, fixture.Patient(s.url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c})
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare("full", true, false, false, false, refusing())
		return err
	})
	const retries = 40
	taken, fail := make(chan struct{}, 3*retries), make(chan struct{})
	stop := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: c, Queue: "full", Destinations: []string{"full"}, Concurrency: retries, Prefetch: retries,
		ShutdownTimeout: testwait.Limit, Retry: ladder.FixedSteps{brief.Unit},
	}, func(context.Context, *ladder.Delivery) error {
		taken <- struct{}{}
		<-fail
		return errors.New("busy")
	})
	for range retries {
		require.NoError(t, p.Publish(testwait.Context(t), "full", amqp.Publishing{}))
		fixture.Receive(t, taken)
	}
	stopped := make(chan error, 1)
	go func() { stopped <- stop() }()
	ch := fixture.ChannelOn(t, s.conn)
	require.NoError(t, ch.Confirm(false))
	s.until("the queue is full", func() bool {
		confirm, err := ch.PublishWithDeferredConfirm("", "full", false, false, amqp.Publishing{})
		require.NoError(t, err)
		return !confirm.Wait()
	})
	for range retries {
		fail <- struct{}{}
		time.Sleep(5 * time.Millisecond) // a quorum queue accepts a burst beyond its limit
	}
	require.NoError(t, fixture.Receive(t, stopped))

	sendMany(t, p, l, 50, boundDestination)
	assert.Zero(t, fixture.AllArrived(t, 50, s.collect()))
	got := fixture.Collect(t, ch, l, "full")
	s.until("the retries arrive", func() bool { return entered(l, got.List())[2] == retries })
}

func TestWhatPassesTheEntry(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, c := s.ladder, fixture.Patient(s.url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c})
	ch := fixture.ChannelOn(t, s.conn)
	fixture.DeclareBound(t, ch, l, "existing")
	fixture.DeclareBound(t, ch, l, "unprepared", l.RetryDestination("unprepared"))
	s.bindByHand("unprepared", "unprepared")
	fixture.DeclareBound(t, ch, l, "pattern")
	require.NoError(t, ch.QueueBind("pattern", "#.pattern", l.DeliveryExchange(), false, nil))
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: "passive", Destinations: []string{"passive"}, Arguments: refusing()}))
	_, stop := retrying(t, l, ladder.ConsumerConfig{Connection: c, Queue: boundQueue})
	require.NoError(t, stop())
	_, err := ch.QueueDelete(boundQueue, false, false, false)
	require.NoError(t, err)

	temporary := refusing()
	temporary["x-expires"] = 3_600_000
	all, retries, none := map[int]int{1: 1, 2: 1}, map[int]int{2: 1}, map[int]int{}
	for destination, test := range map[string]struct {
		config ladder.ConsumerConfig
		want   map[int]int
	}{
		"new":        {ladder.ConsumerConfig{Queue: "new"}, all},
		"limited":    {ladder.ConsumerConfig{Queue: "limited", QueueArguments: refusing()}, all},
		"odd name":   {ladder.ConsumerConfig{Queue: "größe.#", QueueArguments: refusing()}, all},
		"passive":    {ladder.ConsumerConfig{Queue: "passive", Passive: true}, all},
		"existing":   {ladder.ConsumerConfig{Queue: "existing", QueueArguments: refusing()}, all},
		"pattern":    {ladder.ConsumerConfig{Queue: "pattern"}, retries},
		"deleted":    {ladder.ConsumerConfig{Queue: boundQueue, QueueArguments: refusing()}, all},
		"temporary":  {ladder.ConsumerConfig{Queue: "temporary", QueueArguments: temporary}, all},
		"unprepared": {ladder.ConsumerConfig{Queue: "unprepared", Passive: true}, none},
	} {
		if test.config.Connection = c; !test.config.Passive && destination != "pattern" {
			test.config.Destinations = []string{destination}
		}
		got, _ := retrying(t, l, test.config)
		sendMany(t, p, l, 1, destination)
		assert.Zero(t, fixture.AllArrived(t, 2, got), destination)
		assert.Equal(t, test.want, entered(l, got.List()), destination)
		for _, a := range got.List() {
			assert.Equal(t, destination, a.Destination)
		}
	}
}

func TestRetriesOfACatchAllQueueDoNotMultiply(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, c := s.ladder, fixture.Patient(s.url)
	s.do(func(ch *amqp.Channel) error { return ch.QueueBind(boundQueue, "#", l.DeliveryExchange(), false, nil) })
	last := make(chan string, 100)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: c, Queue: boundQueue, Concurrency: 1, Retry: ladder.FixedSteps{0, 0, 0}},
		func(_ context.Context, d *ladder.Delivery) error {
			if d.Attempt == 4 {
				last <- d.RoutingKey
			}
			return fixture.ErrTest
		})
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c}), l, 1, "any")
	assert.Equal(t, "0.0."+l.RetryDestination(boundQueue), fixture.Receive(t, last))
}

func TestConsumersThatStartTogetherAgree(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	consumers := make([]*ladder.Consumer, 6)
	for i := range consumers {
		var err error
		consumers[i], err = ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{
			Connection: fixture.Patient(s.url), Queue: "new", Destinations: []string{"new"}, Retry: ladder.FixedSteps{brief.Unit},
			QueueArguments: map[string]any{"x-max-length": 100, "x-overflow": "reject-publish"},
		})
		require.NoError(t, err)
	}
	var got fixture.Arrivals
	fixture.StartAtOnce(t, failOnce(&got), consumers...)
	sendMany(t, fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), s.ladder, 10, "new")
	assert.Zero(t, fixture.AllArrived(t, 20, &got))
	assert.Equal(t, map[int]int{1: 10, 2: 10}, entered(s.ladder, got.List()))
}

func TestBindingAnIsolatedQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief).isolatingNew()
	l, c, ctx := s.ladder, fixture.Patient(s.url), fixture.Unhurried(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c})
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "new", Destinations: []string{"twice", "again", "gone"}}))
	require.NoError(t, s.operator.Bind(ctx, "new", "again", "added"))
	require.NoError(t, s.operator.Unbind(ctx, "new", "gone"))
	s.do(func(ch *amqp.Channel) error { return l.Bind(ctx, ch, "new", "again") })
	s.bindByHand("new", "twice")

	got, _ := retrying(t, l, ladder.ConsumerConfig{Connection: c, Queue: "new", Destinations: []string{"twice"}})
	s.until("the direct binding is gone", func() bool { return slices.Equal([]string{s.splitter("new")}, s.boundTo("twice")) })
	assert.True(t, s.isIsolated("new"))
	sendMany(t, p, l, 1, "gone", "twice", "again", "added")
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 1)
	assert.Zero(t, fixture.AllArrived(t, 6, got))
	assert.Equal(t, map[int]int{1: 3, 2: 3}, entered(l, got.List()))
}

func TestConsumerWorksWithoutPermissionForItsEntry(t *testing.T) {
	t.Parallel()
	const known = `\.(work|ladder-retry\.work)$`
	for name, test := range map[string]struct{ names, write, read string }{
		"names":          {`^(?!.*(entry|isolated|switching))`, ".*", ".*"},
		"topics to send": {".*", known, ".*"},
		"topics to bind": {".*", ".*", known + "|#"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, brief).isolatingNew()
			l, c := s.ladder, fixture.Patient(fixture.AsUser(t, s.url, test.names, test.names, test.names))
			uri, err := amqp.ParseURI(c.URLs[0])
			require.NoError(t, err)
			for _, exchange := range append(fixture.HoldingExchanges(t, l, s.url), l.Level(0), l.DeliveryExchange()) {
				require.NoError(t, s.broker.PermitTopics(testwait.Context(t), uri.Username, s.vhost, exchange, test.write, test.read))
			}
			var log fixture.LockedBuffer
			c.Logger = slog.New(slog.NewTextHandler(&log, nil))
			got, stop := retrying(t, l, ladder.ConsumerConfig{Connection: c, Queue: "work", Destinations: []string{"work"}})
			sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, 1, "work")
			assert.Zero(t, fixture.AllArrived(t, 2, got))
			assert.Zero(t, entered(l, got.List())[2])
			require.NoError(t, stop())
			assert.Equal(t, 1, strings.Count(log.String(), "retries use no entry queue"), log.String())
		})
	}
}

// A level that waited for one of the sick queues would try again only after three minutes.
func TestFaultSickQueuesDelayNoOthers(t *testing.T) {
	t.Parallel()
	nodes, ctx := brokertest.Cluster(t, 3), fixture.Unhurried(t)
	err := nodes[0].Eval(ctx, // RabbitMQ's default
		`{[ok, ok, ok], []} = rpc:multicall(application, set_env, [rabbit, dead_letter_worker_publisher_confirm_timeout, 180000]).`)
	require.NoError(t, err)
	fixture.LogQueuesOnFailure(t, nodes[0])
	vhost := nodes[0].LastingVHost(t)
	s := newSiteIn(t, nodes[0], nodes[0].URL(vhost), brief)
	l, c := s.ladder, fixture.Patient(s.url)
	sick := map[string][]string{}
	for queue, arguments := range map[string]amqp.Table{
		"full":     refusing(),
		"classic":  {"x-queue-type": "classic"},
		"minority": {"x-quorum-initial-group-size": 2},
	} {
		destination := sameHoldingQueue(l, queue, "healthy")
		sick[queue] = []string{destination, entry.Of(l.String(), queue).Address()}
		_, stop := retrying(t, l, ladder.ConsumerConfig{
			Connection: fixture.Patient(nodes[2].URL(vhost)), Queue: queue, Destinations: []string{destination}, QueueArguments: arguments,
		})
		require.NoError(t, stop())
	}
	healthy, _ := retrying(t, l, ladder.ConsumerConfig{Connection: c, Queue: "healthy", Destinations: []string{"healthy"}})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c})
	require.NoError(t, nodes[2].Stop(ctx))

	attempts := 0
	round := func(what string, destinations ...string) {
		sendMany(t, p, l, 100, append(destinations, "healthy")...)
		list := healthy.WaitFor(t, attempts+200)[attempts:]
		fixture.RequireOnTime(t, list)
		attempts += 200
		worst := slices.MaxFunc(list, func(a, b fixture.Arrival) int { return cmp.Compare(a.Lateness, b.Lateness) })
		t.Logf("%s: at most %v late", what, worst.Lateness)
	}
	round("alone")
	for queue, destinations := range sick {
		round(queue, destinations...)
	}
	round("alone again")
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	if strings.HasPrefix(s.broker.Version(), "3.") { // it hides the bindings of a stopped classic queue
		fixture.WaitForCount(t, s.url, l.ParkingQueue(), 200)
		delete(sick, "classic")
	}
	for queue := range sick {
		s.until("messages wait in front of "+queue, func() bool {
			q, err := api.Queue(ctx, vhost, l.EntryQueue(queue))
			return err == nil && q.Held() > 100
		})
	}
}
