package operating_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func siteWithFedExchanges(t *testing.T, exchanges ...string) *site {
	t.Helper()
	broker := brokertest.For(t).Broker
	url := broker.VHost(t)
	brokertest.UseLevels(t, url)
	s := newSiteIn(t, broker, url, ladder.Config{Levels: 2, Unit: time.Second})
	for _, exchange := range exchanges {
		s.feedExchange(t, exchange, 1)
	}
	return s
}

func TestInspectedExchangeIsHealthy(t *testing.T) {
	t.Parallel()
	s, ctx := siteWithFedExchanges(t, "x.failed", "x.parking"), fixture.Unhurried(t)
	for _, report := range []func() (*ops.Report, error){
		func() (*ops.Report, error) { return s.operator.Glance(ctx) },
		func() (*ops.Report, error) { return s.operator.Inspect(ctx) },
	} {
		r, err := report()
		require.NoError(t, err)
		assert.Equal(t, []string{"x.failed", "x.parking"}, r.Exchanges)
		assert.Empty(t, r.FailedQueues)
		assert.Len(t, r.Queues, 1)
	}
	s.healthy()
	assert.Len(t, s.inspect().Destinations, 1)
	queues, err := s.operator.Isolate(ctx, ops.IsolateConfig{All: true})
	require.NoError(t, err)
	assert.Equal(t, []string{boundQueue}, queues)
	s.healthy()

	setPolicy("queues", `x\.parking$`, false, map[string]any{"expires": 3600_000, "max-length": 5, "overflow": "reject-publish"})(s)
	for _, q := range inside.Of(s.ladder).Routes(s.ladder).ToExchange("x.parking").Queues() {
		s.findsSaying(ops.PolicyExpires, "", q.Name)
		s.findsSaying(ops.PolicyMaxLength, "", q.Name)
	}
}

func TestInspectedExchangeLacksObjects(t *testing.T) {
	t.Parallel()
	s := siteWithFedExchanges(t)
	check := func(code ops.Code, object string, harm func(*site)) {
		s.feedExchange(t, "events", 0)
		s.healthy()
		harm(s)
		f, report := s.reports(code, object, "")
		assert.Len(t, report.Findings, 1)
		assert.Equal(t, ops.Error, f.Severity)
		assert.Regexp(t, "declare --exchange events`.*parking replay --exchange events`", f.Remedy)
	}
	objects := inside.Of(s.ladder).Routes(s.ladder).ToExchange("events")
	check(ops.ExchangeMissing, "exchange events", deleteExchange("events"))
	for _, e := range objects.Exchanges() {
		check(ops.ExchangeMissing, "exchange "+e.Name, deleteExchange(e.Name))
	}
	for _, q := range objects.Queues() {
		check(ops.QueueMissing, "queue "+q.Name, deleteQueue(q.Name))
	}
	for _, b := range objects.Bindings() {
		harm := unbind(b.Destination, b.Source, b.Key)
		if b.ToExchange {
			harm = func(s *site) {
				s.do(func(ch *amqp.Channel) error { return ch.ExchangeUnbind(b.Destination, b.Key, b.Source, false, nil) })
			}
		}
		check(ops.BindingMissing, "", harm)
	}
}

func TestInspectedExchangeHasAFullSubscriber(t *testing.T) {
	t.Parallel()
	s, ctx := siteWithFedExchanges(t), fixture.Unhurried(t)
	s.feedExchange(t, "events", 0)
	// events -> team -> (by argument) spare -> (by policy) last -> full, with a cycle.
	ch := fixture.ChannelOn(t, s.conn)
	for name, arguments := range map[string]amqp.Table{"team": {"alternate-exchange": "spare"}, "spare": nil, "last": nil} {
		require.NoError(t, ch.ExchangeDeclare(name, "topic", true, false, false, false, arguments))
	}
	setPolicy("exchanges", "^spare$", false, map[string]any{"alternate-exchange": "last"})(s)
	queueLike("full", amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})(s)
	require.NoError(t, ch.ExchangeBind("team", "#", "events", false, nil))
	require.NoError(t, ch.ExchangeBind("events", "other", "last", false, nil))
	require.NoError(t, ch.QueueBind("full", "*.*.#", "last", false, nil))
	s.feedExchange(t, "events", 41)

	f, report := s.reports(ops.EntryStuck, "exchange events", "full (full). Due messages wait in front of it: 40")
	assert.NotContains(t, f.Remedy, "isolate")
	require.Len(t, report.Findings, 2)
	assert.Equal(t, ops.DestinationOverlap, report.Findings[1].Code)
	s.until("a glance sees it", func() bool {
		r, err := s.operator.Glance(ctx)
		return err == nil && r.Stuck == 40 && r.Entries[0].Exchange == "events"
	})

	o := s.afterStatistics(s.operator, 41)
	require.ErrorAs(t, o.Remove(ctx), new(*ladder.NotEmptyError))
	assert.Len(t, s.inspect().Findings, 2, "nothing is missing")
	deleteExchange("events")(s)
	cleaned, err := o.Clean(ctx)
	require.NoError(t, err)
	assert.Empty(t, append(cleaned.Queues, cleaned.Exchanges...), "the entry queue has messages")
	require.NoError(t, o.RemoveByForce(ctx))
	s.assertOnlyUsersObjects("team", boundQueue, "full")
}

func (s *site) assertOnlyUsersObjects(exchange string, queues ...string) {
	s.Helper()
	left, err := s.broker.Queues(fixture.Unhurried(s), s.vhost)
	require.NoError(s, err)
	assert.ElementsMatch(s, queues, left)
	assert.Contains(s, s.exchanges(), exchange)
	assert.NotRegexp(s, s.ladder.String(), s.exchanges())
}

func TestInspectedExchangeIsCleanedAndRemoved(t *testing.T) {
	t.Parallel()
	s, ctx := siteWithFedExchanges(t, "live"), fixture.Unhurried(t)
	s.feedExchange(t, "gone", 0)
	s.feedExchange(t, "renewed", 0)
	inOrder(deleteExchange("gone"), deleteExchange("renewed"))(s)
	require.NoError(t, fixture.ChannelOn(t, s.conn).ExchangeDeclare("renewed", "topic", true, false, false, false, nil))
	s.reports(ops.BindingMissing, "exchange renewed", "declared again")
	o := s.afterStatistics(s.operator, 0)
	var want, deleted []string
	for _, exchange := range []string{"gone", "renewed"} {
		names := entry.OfExchange(s.ladder.String(), exchange)
		want = append(want, names.Sink(), names.Queue(), names.Queue(), names.Fork(), names.Link())
	}
	s.until("the list of queues has statistics too", func() bool {
		cleaned, err := o.Clean(ctx)
		require.NoError(t, err)
		deleted = append(append(deleted, cleaned.Queues...), cleaned.Exchanges...)
		return len(deleted) >= len(want)
	})
	assert.ElementsMatch(t, want, deleted)
	assert.Contains(t, s.exchanges(), "renewed")
	report := s.inspect()
	assert.Empty(t, report.Findings)
	assert.Equal(t, []string{"live"}, report.Exchanges)

	require.NoError(t, o.Remove(ctx))
	s.assertOnlyUsersObjects("live", boundQueue)
}
