package operating_test

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestReportNamesTheQueueBehindAnEntry(t *testing.T) {
	t.Parallel()
	const queue = "new orders" // its entry has only a hash
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow(), func(c *ops.Config) { c.Destinations = []string{"order"} })
	consumer := ops.ConsumerObjects{Queue: queue, Destinations: []string{"order"}}
	require.NoError(t, s.isolatingNew().operator.Declare(testwait.Context(t), consumer))
	s.healthy()
	var got []ops.Destination
	for _, d := range s.inspect().Destinations {
		got = append(got, ops.Destination{Destination: d.Destination, Target: d.Target, Isolated: d.Isolated})
	}
	assert.ElementsMatch(t, []ops.Destination{
		{Destination: boundDestination, Target: boundQueue},
		{Destination: s.ladder.RetryDestination(queue), Target: queue},
		{Destination: "order", Target: queue, Isolated: true},
	}, got)

	// Only the splitter connects the queue to the ladder now.
	require.NoError(t, s.operator.Unbind(testwait.Context(t), queue, s.ladder.RetryDestination(queue)))
	glance, err := s.operator.Glance(testwait.Context(t))
	require.NoError(t, err)
	assert.Equal(t, []ops.FailedQueue{{Queue: ladder.FailedQueue(queue)}}, glance.FailedQueues)
	require.NoError(t, s.beside(fixture.Slow(fixture.Named("other"))).operator.Declare(testwait.Context(t), consumer))
	s.finds(ops.SharedQueue, "queue "+queue)
}

func TestFindingsOfEntries(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	declareOrders(s)
	entry := "queue " + s.ladder.EntryQueue("orders")

	setPolicy("queues", "orders", false, map[string]any{"max-length": 9, "expires": 3600000, "overflow": "drop-head", "dead-letter-routing-key": "x"})(s)
	for _, code := range []ops.Code{ops.PolicyMaxLength, ops.PolicyExpires, ops.PolicyOverflow, ops.PolicyDeadLetter} {
		s.findsSaying(code, "policy harm", s.ladder.EntryQueue("orders"))
	}
	setPolicy("queues", "^orders", false, map[string]any{"max-length": 9, "overflow": "reject-publish"})(s)
	s.healthy()

	s.do(func(ch *amqp.Channel) error {
		return ch.QueueBind("orders", "#", s.ladder.DeliveryExchange(), false, nil)
	})
	s.findsSaying(ops.DestinationDoubled, "queue orders", "matches its retries")
	unbind("orders", "PREFIX.delivery", "#")(s)
	bindPastTheSplitter("orders", "order")(s)
	assert.Equal(t, ops.Error, s.findsSaying(ops.DestinationDoubled, "queue orders", "for order come twice").Severity)
	assert.Contains(t, s.finds(ops.DestinationRejects, "queue orders").Remedy, "bind orders order`")
	require.NoError(t, s.operator.Bind(testwait.Context(t), "orders", "order"))
	s.healthy()

	inOrder(deleteQueue("orders"), queueLike("orders", nil))(s)
	assert.Equal(t, ops.Error, s.findsSaying(ops.BindingMissing, entry, "declared again").Severity)
	require.NoError(t, s.operator.Bind(testwait.Context(t), "orders", "order"))
	s.healthy()
	bindPastTheSplitter(s.ladder.EntryQueue("orders"), "order")(s) // this route outlasts the queue
	deleteQueue("orders")(s)
	assert.Contains(t, s.findsSaying(ops.BindingMissing, entry, "no queue").Remedy, "unbind orders order`")
	require.NoError(t, s.operator.Unbind(testwait.Context(t), "orders", "order"))
	_, report := s.reports(ops.Leftovers, "", "level-entry.orders")
	assert.Len(t, report.Findings, 1)
}

// The remedies must work long before the broker's next retry.
func TestFaultLongInspectAFullQueue(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	eval := func(code string) {
		err := broker.Eval(testwait.Context(t), code)
		require.NoError(t, err)
	}
	retryNow := func(f ops.Finding) {
		_, code, _ := strings.Cut(f.Remedy, "`rabbitmqctl eval '")
		eval(strings.TrimSuffix(code, "'`"))
	}
	eval("application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, 3600000).")
	s := newSite(t, broker, ladder.Config{Name: "Zoe's", Levels: 1})
	inboxBoundDirectly(s)
	setPolicy("queues", "^inbox", false, map[string]any{"max-length": 1, "overflow": "reject-publish"})(s)
	route, err := s.ladder.Route(time.Second, boundDestination)
	require.NoError(t, err)
	for range 150 {
		s.publish(route.Exchange, route.Key, amqp.Publishing{})
	}
	found := s.findsSaying(ops.DeadLettersStuck, "queue "+s.ladder.Level(0), "inbox (full)")
	assert.Contains(t, found.Remedy, "bind inbox email.delivery`")
	require.NoError(t, s.operator.Bind(testwait.Context(t), boundQueue, boundDestination))
	began := time.Now()
	retryNow(found)

	found, report := s.reports(ops.EntryStuck, "queue inbox", "for at least")
	assert.Len(t, report.Findings, 1)
	require.Len(t, report.Entries, 1)
	assert.EqualValues(t, 150-s.depth(boundQueue), report.Entries[0].Messages)
	assert.Equal(t, report.Entries[0].Messages, report.Waiting)
	assert.WithinRange(t, *report.Entries[0].Since, began, report.Taken)
	setPolicy("queues", "^inbox", false, map[string]any{"max-length": 200, "overflow": "reject-publish"})(s)
	retryNow(found)
	s.until("all have arrived", func() bool { return s.depth(boundQueue) == 150 })

	s.skipIfStoppedQueuesAreHidden()
	for queue, says := range map[string]string{s.ladder.EntryQueue(boundQueue): "a level stands still", boundQueue: "wait in its entry queue"} {
		s.tellMember(queue, "stop")
		s.findsSaying(ops.QueueNotRunning, "queue "+queue, says)
		s.tellMember(queue, "restart")
	}
}
