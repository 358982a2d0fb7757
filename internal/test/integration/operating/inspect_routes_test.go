package operating_test

import (
	"fmt"
	"testing"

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

const (
	inboxSplitter = "PREFIX.level-switching.inbox"
	inboxInput    = "PREFIX.buffer.inbox"
	inboxEntry    = "PREFIX.level-entry.inbox"
)

// routesOf returns the destinations of a queue, without their keys and counts.
func routesOf(report *ops.Report, queue string) (routes []ops.Destination) {
	for _, d := range report.Destinations {
		if d.Target == queue && !entry.IsRetry(d.Destination) {
			routes = append(routes, ops.Destination{Destination: d.Destination, Isolated: d.Isolated, Direct: d.Direct})
		}
	}
	return routes
}

// arriveOnce checks that delayed messages reach the bound queue once, through its entry queue.
func (s *site) arriveOnce(t *testing.T, destinations ...string) {
	t.Helper()
	const each = 10
	got := s.collect()
	sendMany(t, fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), s.ladder, each, destinations...)
	assert.Zero(t, fixture.AllArrived(t, each*len(destinations), got))
	for _, a := range got.List() {
		assert.Equal(t, s.ladder.EntryQueue(boundQueue), a.Exchange)
	}
}

func TestBindRepairsWhatInspectFindsOfARoute(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		cause        func(*site)
		code         ops.Code
		object, says string
	}{
		"a direct binding": {
			cause: bindPastTheSplitter(boundQueue, boundDestination),
			code:  ops.DestinationDoubled, object: "queue inbox", says: "for email.delivery come twice",
		},
		"no input": {
			cause: deleteExchange(inboxInput),
			code:  ops.ExchangeMissing, object: "exchange " + inboxInput, says: "are lost if another queue takes them",
		},
		"no binding of the input": {
			cause: unbind(inboxEntry, inboxInput, ""),
			code:  ops.BindingMissing, object: "binding of queue " + inboxEntry + " to exchange " + inboxInput + ` with key ""`, says: "are parked",
		},
		"no entry queue": {
			cause: deleteQueue(inboxEntry),
			code:  ops.QueueMissing, object: "queue " + inboxEntry, says: "are parked",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, brief)
			test.cause(s)
			found, report := s.reports(test.code, prefixed(s, test.object), test.says)
			assert.Len(t, report.Findings, 1)
			assert.Equal(t, ops.Error, found.Severity)
			assert.Contains(t, found.Remedy, "bind inbox email.delivery`")
			require.NoError(t, s.operator.Bind(testwait.Context(t), boundQueue, boundDestination))
			s.healthy()
			s.arriveOnce(t, boundDestination)
		})
	}
}

func TestInspectNamesAWildcardBesideTheSplitter(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	bind(boundQueue, "PREFIX.delivery", "*.*.email.*")(s)
	found := s.findsSaying(ops.DestinationDoubled, "queue inbox", `binding key "*.*.email.*"`)
	assert.Regexp(t, "isolate inbox` and then `[^`]*isolate --undo inbox`", found.Remedy)
	require.NoError(t, isolate(testwait.Context(t), s.operator, checked, boundQueue))
	require.NoError(t, isolate(testwait.Context(t), s.operator, undone, boundQueue))
	report := s.inspect()
	assert.Empty(t, objectsWith(report, ops.DestinationDoubled))
	assert.Equal(t, []ops.Destination{{Destination: "email.*"}, {Destination: boundDestination}}, routesOf(report, boundQueue))
	s.arriveOnce(t, boundDestination, "email.digest")
}

func TestDirectAndIsolatedQueuesPassVerify(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	ctx := fixture.Unhurried(t)
	assert.Empty(t, s.inspect().Notes)
	queueLike("plain", nil)(s)
	bindPastTheSplitter("plain", "a")(s)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "old"}))
	s.mark(entry.Of(s.ladder.String(), "old").Isolated())
	bindPastTheSplitter(s.ladder.EntryQueue("old"), "b")(s)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "new", Destinations: []string{"c"}}))
	require.NoError(t, isolate(ctx, s.operator, checked, "new"))

	require.NoError(t, s.operator.Verify(ctx, ops.Warning))
	report := s.inspect()
	assert.Equal(t, []ops.Destination{{Destination: boundDestination}}, routesOf(report, boundQueue))
	assert.Equal(t, []ops.Destination{{Destination: "a", Direct: true}}, routesOf(report, "plain"))
	assert.Equal(t, []ops.Destination{{Destination: "b", Isolated: true}}, routesOf(report, "old"))
	assert.Equal(t, []ops.Destination{{Destination: "c", Isolated: true}}, routesOf(report, "new"))
	assert.Regexp(t, "These queues are bound directly: plain\\. .*bind plain a`", fmt.Sprint(report.Notes))
	require.NoError(t, s.operator.Bind(ctx, "plain", "a"))
	assert.Empty(t, s.inspect().Notes)
}

// An import of definitions can set the mark, and bind the entry queue beside the splitter.
func TestInspectFindsAnEntryQueueThatIsBoundBesideItsSplitter(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	s.mark(entry.Of(s.ladder.String(), boundQueue).Isolated())
	toEntry := bindPastTheSplitter(s.ladder.EntryQueue(boundQueue), boundDestination)
	toEntry(s)
	assert.Contains(t, s.finds(ops.DestinationDoubled, "queue inbox").Remedy, "isolate inbox`,")
	require.NoError(t, isolate(testwait.Context(t), s.operator, checked, boundQueue))
	toEntry(s) // all messages pass through the entry queue now, which gets one copy
	s.healthy()
	s.arriveOnce(t, boundDestination)
}

func TestInspectFindsAnotherExchangeWithASplittersName(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	deleteExchange(inboxSplitter)(s)
	s.mark(entry.Mark(prefixed(s, inboxSplitter)))
	found := s.findsSaying(ops.ExchangeDifferent, prefixed(s, "exchange "+inboxSplitter), "type is fanout, must be direct")
	assert.Regexp(t, "Otherwise delete this exchange.*bind inbox DESTINATION`", found.Remedy)
	deleteExchange(inboxSplitter)(s)
	require.NoError(t, s.operator.Bind(testwait.Context(t), boundQueue, boundDestination))
	s.healthy()
}

// A crash of the broker can delete a queue, and leave its splitter.
func TestInspectFindsASplitterWithoutItsQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	deleteQueue(boundQueue)(s)
	splitter := prefixed(s, inboxSplitter)
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(splitter, "direct", true, true, true, false, amqp.Table{"alternate-exchange": prefixed(s, inboxInput)})
	})
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeBind(splitter, "*.*."+boundDestination, s.ladder.DeliveryExchange(), false, nil)
	})
	found, report := s.reports(ops.BindingMissing, prefixed(s, "queue "+inboxEntry), "parks the messages for email.delivery")
	assert.Contains(t, found.Remedy, "unbind inbox email.delivery`")
	assert.Empty(t, report.Destinations)
	deleteQueue(inboxEntry)(s)
	found = s.findsSaying(ops.BindingMissing, "exchange "+splitter, "leads to no queue")
	assert.Contains(t, found.Remedy, "unbind inbox email.delivery`")
	require.NoError(t, s.operator.Unbind(testwait.Context(t), boundQueue, boundDestination))
	assert.Empty(t, objectsWith(s.inspect(), ops.BindingMissing))
}

func TestQueueThatIsUnboundInAnotherLadderIsNotShared(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	other := s.beside(fixture.Slow(fixture.Named("other")))
	other.declare()
	s.finds(ops.SharedQueue, "queue inbox")
	require.NoError(t, other.operator.Unbind(testwait.Context(t), boundQueue, boundDestination))
	s.healthy()
}

func TestQueueWithoutAConsumerLacksNoFailedQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	setPolicy("queues", `\.failed$`, false, map[string]any{"expires": 3_600_000})(s)
	assert.Empty(t, s.inspect().Findings)
	require.NoError(t, s.operator.Bind(testwait.Context(t), boundQueue, s.ladder.RetryDestination(boundQueue)))
	s.findsSaying(ops.PolicyExpires, "policy harm", "inbox.failed")
}
