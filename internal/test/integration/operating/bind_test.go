package operating_test

import (
	"log/slog"
	"maps"
	"slices"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestBindAndDeclareChooseTheRouteByTheKindOfQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	ctx, o := fixture.Unhurried(t), s.newOperator(withoutAPI)
	expiring := amqp.Table{"x-queue-type": "quorum", "x-expires": int64(600_000)}
	limited := shortLived()
	maps.Copy(limited, amqp.Table{"x-max-length": int64(1), "x-overflow": "reject-publish"})
	presence := func(queue string) string { return entry.Of(s.ladder.String(), queue).Presence() }
	for kind, c := range map[string]struct {
		arguments amqp.Table
		first     func(queue string) string
	}{
		"permanent":         {nil, s.splitter},
		"limited":           {refusing(), s.splitter},
		"temporary-limited": {limited, s.splitter},
		"short-lived":       {shortLived(), presence},
		"expiring":          {expiring, func(queue string) string { return queue }},
	} {
		bound := kind + ".bound"
		s.durableQueue(bound, c.arguments)
		s.bindByHand(bound, bound)
		require.NoError(t, o.Bind(ctx, bound, bound))
		declared := kind + ".declared"
		require.NoError(t, o.Declare(ctx, ops.ConsumerObjects{Queue: declared, Arguments: c.arguments, Destinations: []string{declared}}))
		for _, queue := range []string{bound, declared} {
			assert.Equal(t, []string{c.first(queue)}, s.boundTo(queue))
			assert.False(t, s.undelayedPassEntry(queue, queue), queue)
			require.NoError(t, o.Unbind(ctx, queue, queue))
			assert.Empty(t, s.boundTo(queue))
		}
	}
}

// refusedOperator returns an operator whose user may do everything but configure some names.
func (s *site) refusedOperator(names string, log *fixture.LockedBuffer) *ops.Operator {
	s.Helper()
	return s.newOperator(withoutAPI, func(c *ops.Config) {
		c.Connection = fixture.Patient(s.user(ops.Permissions{Configure: `^(?!.*(` + names + `))`, Write: ".*", Read: ".*"}))
		c.Connection.Logger = slog.New(slog.NewTextHandler(log, nil))
	})
}

func TestARefusedRouteGivesADirectBindingUnlessTheQueueHasASplitter(t *testing.T) {
	t.Parallel()
	for _, names := range []string{"buffer", "level-switching", "level-entry"} {
		t.Run(names, func(t *testing.T) {
			t.Parallel()
			s, ctx := newSite(t, brokertest.For(t).Broker, brief), fixture.Unhurried(t)
			var log fixture.LockedBuffer
			o := s.refusedOperator(names, &log)
			s.durableQueue("work", nil)
			require.NoError(t, o.Bind(ctx, "work", "work"))
			assert.Equal(t, []string{"work"}, s.boundTo("work"))
			assert.NotContains(t, s.exchanges(), s.splitter("work"))
			assert.Contains(t, log.String(), "queue is bound directly")
			assert.Contains(t, log.String(), "ACCESS_REFUSED")

			err := o.Bind(ctx, boundQueue, boundDestination, "added")
			require.ErrorIs(t, err, binder.ErrOtherRoute)
			require.ErrorIs(t, err, ladder.ErrAccessRefused)
			assert.Equal(t, []string{s.splitter(boundQueue)}, s.boundTo(boundDestination))
			assert.Empty(t, s.boundTo("added"))
		})
	}
}

func TestAQueueLimitGivesADirectBinding(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, brief), fixture.Unhurried(t)
	var log fixture.LockedBuffer
	o := s.newOperator(func(c *ops.Config) { c.Connection.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	s.durableQueue("work", nil)
	queues, err := s.broker.Queues(ctx, s.vhost)
	require.NoError(t, err)
	require.NoError(t, s.broker.LimitQueues(ctx, s.vhost, len(queues)))

	require.NoError(t, o.Bind(ctx, boundQueue, "added"), "its entry queue exists")
	assert.Equal(t, []string{s.splitter(boundQueue)}, s.boundTo("added"))
	require.NoError(t, o.Bind(ctx, "work", "work"))
	assert.Equal(t, []string{"work"}, s.boundTo("work"))
	assert.Regexp(t, "queue is bound directly.*limit", log.String())
	require.ErrorContains(t, isolate(ctx, o, forced, "work"), "limit")
	assert.False(t, s.isIsolated("work"))

	require.NoError(t, s.broker.LimitQueues(ctx, s.vhost, len(queues)+1))
	require.NoError(t, o.Bind(ctx, "work", "work"))
	assert.Equal(t, []string{s.splitter("work")}, s.boundTo("work"))
}

func TestDeclareBindsQueuesAlthoughTheJournalFails(t *testing.T) {
	t.Parallel()
	mailer := ops.ConsumerObjects{Queue: "mailer", Destinations: []string{"mail"}}
	assertBound := func(s *site) {
		isMailer := func(d ops.Destination) bool { return d.Destination == "mail" && d.Target == mailer.Queue }
		assert.True(s, slices.ContainsFunc(s.inspect().Destinations, isMailer))
	}
	t.Run("the broker refuses the stream", func(t *testing.T) {
		t.Parallel()
		s := newSite(t, brokertest.For(t).Broker, withJournal(brief))
		s.addQueue(s.ladder.JournalStream(), false, nil)
		require.ErrorContains(t, s.operator.Declare(fixture.Unhurried(t), mailer), s.ladder.JournalStream())
		assertBound(s)
	})
	t.Run("the broker closes the connection once", func(t *testing.T) {
		t.Parallel()
		s := newSite(t, brokertest.For(t).Broker, withJournal(brief))
		proxy, through := brokertest.Proxied(t, s.url)
		proxy.Traffic()
		proxy.SpoilAt("x-stream-max-segment-size-bytes")
		o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(through) })
		require.ErrorContains(t, o.Declare(fixture.Unhurried(t), mailer), s.ladder.JournalStream())
		assertBound(s)
		require.NoError(t, o.Declare(fixture.Unhurried(t), mailer))
		assert.NotNil(t, s.inspect().Journal)
	})
}
