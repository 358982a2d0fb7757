package operating_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// The destination has a second queue, so nothing would park a message that misses the first.
func TestIsolateNeitherLosesNorDoubles(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, c, ctx := s.ladder, fixture.Patient(s.url), fixture.Unhurried(t)
	fixture.DeclareBound(t, fixture.ChannelOn(t, s.conn), l, "second", boundDestination)
	got := s.collect()
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c})
	require.NoError(t, publisher.Ping(ctx)) // it may declare holding queues
	before := s.exchanges()
	stop := keepSending(t, publisher, boundDestination)
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.Slow(brokertest.Upstream, 3000) // messages pass between any two calls
	operator := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(through) })

	for _, how := range []ops.IsolateConfig{checked, undone} {
		require.NoError(t, isolate(ctx, operator, how, boundQueue))
		since := len(got.List())
		s.until("undelayed messages take the new way", func() bool {
			return slices.ContainsFunc(got.List()[since:], func(a fixture.Arrival) bool {
				undelayed := strings.HasPrefix(a.RoutingKey, "0.0.")
				return undelayed && (a.Exchange == l.DeliveryExchange()) == how.Undo
			})
		})
	}
	assert.Zero(t, fixture.AllArrived(t, stop(), got), "doubled")
	assert.ElementsMatch(t, before, s.exchanges())
}

func TestOnlyAnIsolatedQueueBuffersUndelayedMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx, ch := s.ladder, fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	s.durableQueue("full", amqp.Table{"x-queue-type": "classic", "x-max-length": int64(1), "x-overflow": "reject-publish"})
	require.NoError(t, s.operator.Bind(ctx, "full", "news"))
	require.NoError(t, ch.Confirm(false))
	accepted := func() bool {
		confirm, err := ch.PublishWithDeferredConfirm(l.DeliveryExchange(), "0.0.news", false, false, amqp.Publishing{})
		require.NoError(t, err)
		return confirm.Wait()
	}
	require.True(t, accepted())
	assert.False(t, accepted(), "by default")
	require.NoError(t, isolate(ctx, s.operator, checked, "full"))
	assert.True(t, accepted(), "isolated")
	require.NoError(t, isolate(ctx, s.operator, undone, "full"))
	assert.False(t, accepted(), "undone")
}

func TestIsolateMovesBindingsToTheSplitter(t *testing.T) {
	t.Parallel()
	toEntry := func(s *site) {
		require.NoError(s, s.operator.Declare(fixture.Unhurried(s), ops.ConsumerObjects{Queue: "work"}))
		s.mark(entry.Of(s.ladder.String(), "work").Isolated())
		s.bindByHand(s.ladder.EntryQueue("work"), "order.paid")
	}
	doubled := func(s *site) {
		require.NoError(s, s.operator.Bind(fixture.Unhurried(s), "work", "order.paid"))
		s.bindByHand("work", "order.*")
	}
	both := []ops.IsolateConfig{checked, undone}
	for name, c := range map[string]struct {
		prepare func(*site)
		key     string
		calls   []ops.IsolateConfig
	}{
		"direct":                     {func(s *site) { s.bindByHand("work", "order.paid") }, "order.paid", both},
		"to the entry queue":         {toEntry, "order.paid", both},
		"to the entry queue, undone": {toEntry, "order.paid", both[1:]},
		"a wildcard that doubles":    {doubled, "order.*", both},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, brief)
			s.durableQueue("work", nil)
			c.prepare(s)
			for _, how := range c.calls {
				require.NoError(t, isolate(fixture.Unhurried(t), s.operator, how, "work"))
				assert.Equal(t, []string{s.splitter("work")}, s.boundTo(c.key))
				assert.Equal(t, !how.Undo, s.isIsolated("work"))
				assert.Equal(t, !how.Undo, s.undelayedPassEntry("work", "order.paid"))
				assert.True(t, s.passesEntry("work", "order.paid", brief.Unit))
			}
			if c.key == "order.*" {
				assert.True(t, s.undelayedPassEntry("work", "order.sent"), "a splitter matches no wildcards")
			}
		})
	}
}

func TestIsolateRefuses(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	ctx, before := fixture.Unhurried(t), s.exchanges()
	s.durableQueue("direct", nil)
	s.bindByHand("direct", "news")
	fixture.Collect(t, fixture.ChannelOn(t, s.conn), s.ladder, "direct")
	require.ErrorIs(t, s.operator.Unbind(ctx, "", boundDestination), ladder.ErrInvalidConfig)
	require.ErrorIs(t, isolate(ctx, s.operator, checked, "direct"), ops.ErrOtherConsumers)
	require.ErrorIs(t, isolate(ctx, s.operator, checked, "typo"), ladder.ErrTopologyMissing)
	require.ErrorIs(t, isolate(ctx, s.beside(fixture.Slow()).operator, checked, boundQueue), ladder.ErrTopologyMissing)
	require.ErrorIs(t, isolate(ctx, s.operator, checked, s.ladder.Level(0)), ladder.ErrInvalidConfig)
	require.ErrorIs(t, isolate(ctx, s.newOperator(withoutAPI), checked, boundQueue), ladder.ErrInvalidConfig)
	require.ErrorIs(t, isolate(ctx, s.beside(fixture.Slow(classic)).operator, checked, boundQueue), ladder.ErrInvalidConfig)
	s.do(func(ch *amqp.Channel) error {
		return ch.QueueBind(boundQueue, "#."+boundQueue, s.ladder.DeliveryExchange(), false, nil)
	})
	require.ErrorIs(t, isolate(ctx, s.operator, forced, boundQueue), ladder.ErrInvalidDestination)
	assert.ElementsMatch(t, before, s.exchanges())
}

func TestIsolateAll(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx, ch := s.ladder, fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	_, err := ch.QueueDeclare("temporary", false, false, true, false, nil)
	require.NoError(t, err)
	require.NoError(t, l.Bind(ctx, ch, "temporary", "temporary"))
	fixture.DeclareBound(t, ch, l, hashedQueue, hashedQueue)
	s.durableQueue("direct", nil)
	s.bindByHand("direct", "direct")

	var progress []string
	queues, err := s.operator.Isolate(ctx, ops.IsolateConfig{All: true, Progress: func(done, total int) {
		progress = append(progress, fmt.Sprint(done, " of ", total))
	}})
	require.NoError(t, err)
	assert.Equal(t, []string{"direct", boundQueue, hashedQueue}, queues)
	assert.Equal(t, []string{"1 of 3", "2 of 3", "3 of 3"}, progress)

	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "later-declared", Destinations: []string{"later-declared"}}))
	fixture.DeclareBound(t, ch, l, "later-on-a-channel", "later-on-a-channel")
	s.durableQueue("later-without-api", nil)
	require.NoError(t, s.newOperator(withoutAPI).Bind(ctx, "later-without-api", "later-without-api"))
	s.durableQueue("expiring", amqp.Table{"x-queue-type": "quorum", "x-expires": int64(3_600_000)})
	require.NoError(t, s.operator.Bind(ctx, "expiring", "expiring"))
	permanent := []string{"direct", "later-declared", "later-on-a-channel", "later-without-api", hashedQueue}
	for _, queue := range permanent {
		assert.True(t, s.undelayedPassEntry(queue, queue), queue)
	}
	assert.False(t, s.undelayedPassEntry("expiring", "expiring"))

	queues, err = s.operator.Isolate(ctx, ops.IsolateConfig{All: true, Undo: true})
	require.NoError(t, err)
	assert.ElementsMatch(t, append(permanent, boundQueue), queues)
	for _, queue := range permanent {
		assert.False(t, s.undelayedPassEntry(queue, queue), queue)
	}
	assert.NotContains(t, strings.Join(s.exchanges(), " "), "isolated")
}

func TestIsolateAllSkipsQueuesThatAPolicyExpires(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	ctx, ch := fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	expires := map[string]any{"expires": 3_600_000}
	s.ruleQueues("user", false, expires)
	s.ruleQueues("operator", true, expires)
	for queue, arguments := range map[string]amqp.Table{"user": nil, "operator": nil, "argument": {"x-expires": int64(3_600_000)}, "auto": nil} {
		s.addQueue(queue, queue == "auto", arguments)
		require.NoError(t, s.ladder.Bind(ctx, ch, queue, "news"))
	}
	queues, err := s.operator.Isolate(ctx, ops.IsolateConfig{All: true})
	require.NoError(t, err)
	assert.Equal(t, []string{boundQueue}, queues)
	s.addQueue("user-unbound", false, nil)
	require.ErrorIs(t, isolate(ctx, s.operator, checked, "user-unbound"), ladder.ErrInvalidConfig)

	s.ruleQueues(boundQueue, false, expires)
	queues, err = s.operator.Isolate(ctx, ops.IsolateConfig{All: true, Undo: true})
	require.NoError(t, err)
	assert.Equal(t, []string{boundQueue}, queues, "it was isolated before its policy")
	assert.NoError(t, isolate(ctx, s.operator, checked, "user"), "Bind can't see the policy, and has given it an entry queue")
}
