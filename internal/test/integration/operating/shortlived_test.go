package operating_test

import (
	"context"
	"slices"
	"strings"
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

func (s *site) notes() string {
	s.Helper()
	return strings.Join(s.inspect().Notes, "\n")
}

// targetsOf returns the queues that an inspection shows for a destination.
func (s *site) targetsOf(destination string) (queues []string) {
	s.Helper()
	for _, d := range s.inspect().Destinations {
		if d.Destination == destination {
			queues = append(queues, d.Target)
		}
	}
	return queues
}

func TestCommandsKnowShortLivedQueues(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	bind := func(ch *amqp.Channel) error { return l.Bind(ctx, ch, "pod", "news") }
	s.durableQueue("pod", shortLived())

	s.do(bind)
	assert.Contains(t, s.notes(), "Temporary queues are bound directly: pod.")
	s.healthy()

	require.NoError(t, s.operator.Bind(ctx, "pod", "news"))
	assert.Empty(t, s.notes())
	assert.Equal(t, []string{"pod"}, s.targetsOf("news"))
	require.NoError(t, s.newOperator(func(c *ops.Config) { c.Destinations = []string{"news"} }).Verify(ctx, ops.Warning))
	glance, err := s.operator.Glance(ctx)
	require.NoError(t, err)
	assert.True(t, slices.ContainsFunc(glance.Queues, func(q ops.ConsumerQueue) bool { return q.Queue == "pod" }))

	s.do(bind)
	assert.Len(t, s.boundTo("news"), 1, "the queue keeps its route")
	s.bindByHand("pod", "news")
	assert.Contains(t, s.notes(), "Messages come twice")
	s.healthy()

	require.NoError(t, s.operator.Unbind(ctx, "pod", "news"))
	assert.Empty(t, s.targetsOf("news"))
	sendMany(t, p, l, 3, "news")
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 3)

	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "pod", Arguments: shortLived(), Destinations: []string{"news"}}))
	assert.Empty(t, s.notes())
	result, err := s.operator.ReplayParked(ctx, nil, nil)
	require.NoError(t, err)
	assert.Equal(t, 3, result.Done)
	assert.Empty(t, result.Unseen)
	fixture.WaitForCount(t, s.url, "pod", 3)

	require.NoError(t, s.operator.RemoveByForce(ctx))
	queues, err := s.broker.Queues(ctx, s.vhost)
	require.NoError(t, err)
	assert.NotContains(t, strings.Join(append(queues, s.exchanges()...), " "), l.String())
}

// Brokers and files of definitions can have a binding that leads past the shared entry queue.
func TestStoredShortcutIsFoundAndRemoved(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	presence := s.addPod("old", "news")
	s.addPod("new", "news")
	undelayed, err := l.Route(0, "news")
	require.NoError(t, err)
	s.do(func(ch *amqp.Channel) error { return ch.QueueBind("old", undelayed.Key, presence, false, nil) })
	assert.Regexp(t, "bypass .* to old\\. .*`ladder bind`", s.notes())
	s.healthy()

	require.NoError(t, s.operator.Bind(ctx, "old", "news"))
	assert.Empty(t, s.notes())
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	require.NoError(t, p.Publish(ctx, "news", amqp.Publishing{}))
	fixture.WaitForCount(t, s.url, "new", 1)
	fixture.WaitForCount(t, s.url, "old", 1)
}

func TestMissingSharedEntryIsFoundAndRepaired(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	shared, input := entry.SharedQueue(l.String()), entry.SharedInput(l.String())
	s.durableQueue("pod", shortLived())
	require.NoError(t, s.operator.Bind(ctx, "pod", "news"))

	s.do(func(ch *amqp.Channel) error { return ch.QueueUnbind(shared, "", input, nil) })
	s.finds(ops.BindingMissing, "")
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDelete(shared, false, false, false)
		return err
	})
	s.finds(ops.QueueMissing, "queue "+shared)
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, 1, "news")
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 1)
	s.do(func(ch *amqp.Channel) error { return ch.ExchangeDelete(input, false, false) })
	s.finds(ops.ExchangeMissing, "exchange "+input)

	require.NoError(t, s.operator.Bind(ctx, "pod", "news"))
	_, err := s.operator.ReplayParked(ctx, nil, nil)
	require.NoError(t, err)
	fixture.WaitForCount(t, s.url, "pod", 1)
	s.healthy()

	rule := func(definition map[string]any) {
		require.NoError(t, s.broker.SetPolicy(ctx, s.vhost, "shared", brokertest.Policy{Pattern: "shared$", ApplyTo: "queues", Definition: definition}))
	}
	rule(map[string]any{"overflow": "drop-head", "expires": 3_600_000})
	_, report := s.reports(ops.PolicyExpires, "", shared)
	assert.Len(t, report.Findings, 1, "the shared entry queue needs no reject-publish")
}

// A queue that only a policy limits is short-lived for its consumer, but can still be isolated.
func TestIsolatingAShortLivedQueueEndsItsSharedRoute(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	s.ruleQueues("pod", false, map[string]any{"max-length": 1000, "overflow": "reject-publish"})
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "pod", Destinations: []string{"news"}, QueueArguments: shortLived()})
	require.NoError(t, err)
	fixture.Internals.BinderOf(c).SetRenewInterval(50 * time.Millisecond)
	var got fixture.Arrivals
	fixture.StartConsumer(t, c, func(_ context.Context, d *ladder.Delivery) error {
		got.Add(d, "pod")
		return nil
	})
	s.durableQueue("other", shortLived())
	require.NoError(t, s.operator.Bind(ctx, "other", "news"))

	_, err = s.operator.Isolate(ctx, ops.IsolateConfig{Queues: []string{"pod"}, Force: true})
	require.NoError(t, err)
	s.until("the queue has one route", func() bool { return slices.Equal(s.targetsOf("news"), []string{"other", "pod"}) })
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, 20, "news")
	fixture.WaitForCount(t, s.url, "other", 20)
	assert.Zero(t, fixture.AllArrived(t, 20, &got))
	for _, a := range got.List() {
		require.Equal(t, l.EntryQueue("pod"), a.Exchange)
	}
}

func TestFullShortLivedQueueIsNotedAndDelaysNoOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	s.ruleQueues("pod", false, map[string]any{"max-length": 1, "overflow": "reject-publish"})
	require.NoError(t, s.newOperator(withoutAPI).Declare(ctx, ops.ConsumerObjects{Queue: "pod", Arguments: shortLived(), Destinations: []string{"news"}}))
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, 50, "news", boundDestination)
	fixture.WaitForCount(t, s.url, boundQueue, 50)
	s.until("it notes the full queue", func() bool { return strings.Contains(s.notes(), "are full, and miss messages: pod.") })
	assert.Equal(t, []string{"warning policy-drops-messages policy pod"}, headlines(s.inspect()))
}

func TestRemediesForAPolicyThatLimitsShortLivedQueues(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	s.ruleQueues("pod", true, map[string]any{"max-length": 1})
	s.ruleQueues("pod", false, map[string]any{"overflow": "reject-publish"})
	limited := shortLived()
	limited["x-max-length"] = int64(5)
	limited["x-overflow"] = "reject-publish"
	for queue, arguments := range map[string]amqp.Table{"pod": shortLived(), "pod-with-arguments": limited} {
		objects := ops.ConsumerObjects{Queue: queue, Arguments: arguments, Destinations: []string{"news"}}
		require.NoError(t, s.newOperator(withoutAPI).Declare(ctx, objects))
	}
	found, report := s.reports(ops.PolicyDropsMessages, "operator policy pod", "short-lived queues pod.")
	assert.Len(t, report.Findings, 1)
	assert.Contains(t, found.Remedy, " isolate pod`")

	require.NoError(t, isolate(ctx, s.operator, checked, "pod"))
	s.healthy()
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, 1, "news")
	for _, queue := range []string{"pod", "pod-with-arguments"} {
		s.waitForDepth(queue, 1)
		assert.Equal(t, l.EntryQueue(queue), s.take(queue)[0].Exchange)
	}
}

// strandRoute leaves a route without its queue, as a crash of a broker with Mnesia can.
func (s *site) strandRoute(queue, destination string) (presence string) {
	s.Helper()
	presence = entry.Of(s.ladder.String(), queue).Presence()
	key, err := s.ladder.BindingKey(destination)
	require.NoError(s, err)
	s.do(func(ch *amqp.Channel) error {
		if err := ch.ExchangeDeclare(presence, "direct", true, true, true, false, amqp.Table{"alternate-exchange": entry.SharedInput(s.ladder.String())}); err != nil {
			return err
		}
		return ch.ExchangeBind(presence, key, s.ladder.DeliveryExchange(), false, nil)
	})
	return presence
}

func TestRoutesWithoutAQueueAreFoundAndCleaned(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	s.durableQueue("pod", shortLived())
	require.NoError(t, s.operator.Bind(ctx, "pod", "sport"))
	sendMany(t, p, l, 1, "news")
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 1)

	stranded := []string{s.strandRoute("gone", "news"), s.strandRoute("gone-too", "sport")}
	returned := s.strandRoute("pod", "news")
	s.findsSaying(ops.Leftovers, "", "Messages for news are dropped")
	assert.Contains(t, s.notes(), "have left routes for sport")
	_, _ = s.operator.ReplayParked(ctx, nil, nil)
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 1)

	cleaned, err := s.operator.Clean(ctx)
	require.NoError(t, err)
	assert.ElementsMatch(t, stranded, cleaned.Exchanges)
	assert.Equal(t, []string{"*.*.news of " + returned}, cleaned.Bindings)
	assert.Empty(t, s.notes())
	sendMany(t, p, l, 1, "news", "sport")
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 2)
	fixture.WaitForCount(t, s.url, "pod", 1)
}

func TestFaultLongShortLivedQueuesAndAKilledBroker(t *testing.T) {
	t.Parallel()
	const n = 100
	broker := brokertest.Private(t)
	s := newSiteIn(t, broker, broker.AMQPURL(), ladder.Config{Levels: 1, Unit: 10 * time.Second})
	l, ctx, ch := s.ladder, fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	s.durableQueue("pod", shortLived())
	require.NoError(t, s.operator.Bind(ctx, "pod", "durable"))
	for name, destination := range map[string]string{"": "anonymous", "browser": "named"} {
		q, err := ch.QueueDeclare(name, false, true, true, false, nil)
		require.NoError(t, err)
		require.NoError(t, l.BindTemporary(ctx, ch, q.Name, destination))
	}
	require.NoError(t, broker.SaveQueues(ctx))
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	sendMany(t, p, l, n, "durable", "anonymous")
	due := time.Now().Add(l.Config().Unit)
	require.NoError(t, broker.Kill(ctx))
	time.Sleep(time.Until(due))
	require.NoError(t, broker.Start(ctx))

	fixture.WaitForCount(t, s.url, "pod", n)
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), n)

	// Only a broker with Mnesia keeps the route of the named queue.
	left := slices.Contains(s.exchanges(), entry.Of(l.String(), "browser").Presence())
	t.Log("RabbitMQ", broker.Version(), "has kept the route of the named queue:", left)
	if left {
		s.findsSaying(ops.Leftovers, "", "Messages for named are dropped")
		_, err := s.operator.Clean(testwait.Context(t))
		require.NoError(t, err)
	}
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "named", 0, amqp.Publishing{}))
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), n+1)
}
