package operating_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops"
)

// strandSplitter leaves a splitter without its queue, as a crash of a broker with Mnesia can.
func (s *site) strandSplitter(queue, destination string) {
	s.Helper()
	names := entry.Of(s.ladder.String(), queue)
	s.do(func(ch *amqp.Channel) error {
		require.NoError(s, ch.ExchangeDeclare(names.Splitter(), "direct", true, true, true, false, amqp.Table{"alternate-exchange": names.Input()}))
		return ch.ExchangeBind(names.Splitter(), s.keyOf(destination), s.ladder.DeliveryExchange(), false, nil)
	})
}

// strandBypass leaves a bypass in front of a mark that has the splitter's name.
func (s *site) strandBypass(queue string) {
	s.Helper()
	s.mark(entry.Mark(s.splitter(queue)))
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(s.ladder.String()+".bypass."+queue, "fanout", true, false, true, false, amqp.Table{"alternate-exchange": s.splitter(queue)})
	})
}

// The queue is bound again while one of Clean's deletions is on its way to the broker.
func TestCleanLeavesAWholeRouteToAQueueThatComesBack(t *testing.T) {
	t.Parallel()
	const deleteExchange, deleteQueue = "\x00\x28\x00\x14\x00\x00", "\x00\x32\x00\x28\x00\x00" // class, method and a reserved field
	for name, c := range map[string]struct {
		method string
		object func(entry.Names) string
	}{
		"entry exchange": {deleteExchange, entry.Names.Queue},
		"splitter":       {deleteExchange, entry.Names.Splitter},
		"entry queue":    {deleteQueue, entry.Names.Queue},
		"input":          {deleteExchange, entry.Names.Input},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, ctx := newSite(t, brokertest.For(t).Broker, brief), fixture.Unhurried(t)
			_, err := fixture.ChannelOn(t, s.conn).QueueDelete(boundQueue, false, false, false)
			require.NoError(t, err)
			s.strandSplitter(boundQueue, boundDestination)
			proxy, through := brokertest.Proxied(t, s.url)
			object := c.object(entry.Of(s.ladder.String(), boundQueue))
			stalled := proxy.StallAt(c.method + string([]byte{byte(len(object))}) + object)
			o := s.afterStatistics(s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(through) }), 0)
			done := make(chan error, 1)
			go func() {
				_, err := o.Clean(ctx)
				done <- err
			}()
			fixture.Receive(t, stalled)
			s.declare()
			proxy.Pass()
			require.NoError(t, fixture.Receive(t, done))
			assert.True(t, s.passesEntry(boundQueue, boundDestination, brief.Unit))
			assert.True(t, s.passesEntry(boundQueue, entry.Of(s.ladder.String(), boundQueue).Address(), brief.Unit), "a retry")
		})
	}
}

func TestFaultCleanDeletesOnlyLeftovers(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx, ch := s.ladder, fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	const hashed = "pod with spaces"
	for _, queue := range []string{"gone", hashed, "has-failed", "returns"} {
		require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: queue, Arguments: refusing(), Destinations: []string{"for." + queue[:3]}}))
		_, err := ch.QueueDelete(queue, false, false, false)
		require.NoError(t, err)
	}
	s.publish("", "has-failed.failed", amqp.Publishing{})
	mark := entry.Of(l.String(), "marked").Isolated()
	s.mark(mark)
	s.strandSplitter("gone", "stranded")
	s.strandSplitter("returns", "for.ret")
	s.strandBypass("marked")
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "payment.failed"}))
	s.addQueue("foreign.failed", false, nil)
	s.addQueue("target.failed", false, declare.FailedQueueArguments())
	s.addQueue("source", false, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target.failed"})
	assert.Contains(t, s.finds(ops.Leftovers, "ladder "+l.String()).Remedy, " clean`")

	var cleaned ops.Cleaned
	done := make(chan error, 1)
	go func() {
		var err error
		cleaned, err = s.operator.Clean(ctx)
		done <- err
	}()
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	s.until("the entry is unbound", func() bool {
		bindings, err := api.BindingsTo(ctx, s.vhost, l.EntryQueue("returns"))
		return err == nil && len(bindings) == 2
	})
	s.until("the splitter is unbound", func() bool { return len(s.boundTo("for.ret")) == 0 })
	s.addQueue("returns", false, nil)
	require.NoError(t, fixture.Receive(t, done))

	assert.ElementsMatch(t, []string{
		l.EntryQueue("gone"), l.EntryQueue(hashed), l.EntryQueue("has-failed"), "gone.failed", hashed + ".failed",
	}, cleaned.Queues)
	assert.Subset(t, cleaned.Exchanges, []string{string(mark), s.splitter("gone"), entry.Of(l.String(), "gone").Input()})
	assert.NotRegexp(t, "gone|marked|has-failed|-[0-9a-f]{64}", strings.Join(s.exchanges(), " "))
	assert.Equal(t, 1, fixture.MessageCount(t, s.url, "has-failed.failed"), brokertest.LostOrEarly)
	bindings, err := api.BindingsTo(ctx, s.vhost, l.EntryQueue("returns"))
	require.NoError(t, err)
	assert.Len(t, bindings, 3, "those of the default exchange, the retries and the input")
	assert.Equal(t, []string{s.splitter("returns")}, s.boundTo("for.ret"))
	assert.False(t, slices.ContainsFunc(s.inspect().Findings, func(f ops.Finding) bool { return f.Code == ops.Leftovers }))

	// A retry that has waited meanwhile is parked.
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	require.NoError(t, p.PublishDelayed(ctx, entry.Of(l.String(), "gone").Address(), 100*time.Millisecond, amqp.Publishing{}))
	fixture.WaitForCount(t, s.url, l.ParkingQueue(), 1)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "gone"}))
	_, err = s.operator.ReplayParked(ctx, nil, nil)
	require.NoError(t, err)
	fixture.WaitForCount(t, s.url, "gone", 1)
}

func TestFailedQueueWithAnotherNameIsNoLeftover(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t),
		ops.ConsumerObjects{Queue: "billing", FailedQueue: "shared.failed"},
		ops.ConsumerObjects{Queue: "payments"}, ops.ConsumerObjects{Queue: "payments-v2", FailedQueue: "payments.failed"},
		ops.ConsumerObjects{Queue: "pod"}))
	for _, queue := range []string{"payments", "pod"} {
		_, err := fixture.ChannelOn(t, s.conn).QueueDelete(queue, false, false, false)
		require.NoError(t, err)
	}
	found := s.findsSaying(ops.Leftovers, "", "pod.failed")
	assert.NotRegexp(t, `payments\.failed|shared|more`, found.Problem)
}

// TestFaultCleanUndoesAllForQueuesThatComeBack has them come back after the second look.
func TestFaultCleanUndoesAllForQueuesThatComeBack(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	l, ctx, ch := s.ladder, fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	const hashed = "pod with spaces"
	for _, queue := range []string{"relinked", hashed, "stranded"} {
		require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: queue, Arguments: refusing(), Destinations: []string{"for." + queue[:3]}}))
		_, err := ch.QueueDelete(queue, false, false, false)
		require.NoError(t, err)
	}
	s.strandSplitter("stranded", "news")
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	bindings, err := api.BindingsFrom(ctx, s.vhost, l.DeliveryExchange())
	require.NoError(t, err)
	exchanges := s.exchanges()

	var looks atomic.Int64
	address, on := doctored(t, s.broker, rewrite{"/api/queues/" + s.vhost + "/relinked.failed/bindings", func(answer any) any {
		if looks.Add(1) == 2 {
			assert.NoError(t, ch.QueueBind(boundQueue, "", l.EntryQueue("relinked"), false, nil))
			for _, queue := range []string{hashed, "stranded"} {
				_, err := ch.QueueDeclare(queue, true, false, false, false, nil)
				assert.NoError(t, err)
			}
		}
		return answer
	}})
	on.Store(true)
	cleaned, err := s.newOperator(func(c *ops.Config) { c.ManagementURL = address }).Clean(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 2, looks.Load())
	assert.Empty(t, slices.Concat(cleaned.Queues, cleaned.Exchanges))
	assert.ElementsMatch(t, exchanges, s.exchanges())
	after, err := api.BindingsFrom(ctx, s.vhost, l.DeliveryExchange())
	require.NoError(t, err)
	assert.ElementsMatch(t, bindings, after)
}

// RabbitMQ 4.3 does not tell a user without permissions for a queue whether the queue exists.
func TestFaultCleanNeedsNoPermissionToSeeAQueueComeBack(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	ctx := fixture.Unhurried(t)
	ch := fixture.ChannelOn(t, s.conn)
	for _, queue := range []string{"gone", "returns"} {
		objects := ops.ConsumerObjects{Queue: queue, Arguments: refusing(), Destinations: []string{"for." + queue}}
		require.NoError(t, s.operator.Declare(ctx, objects))
		_, err := ch.QueueDelete(queue, false, false, false)
		require.NoError(t, err)
	}
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	before, err := api.BindingsTo(ctx, s.vhost, s.ladder.EntryQueue("returns"))
	require.NoError(t, err)

	var looks atomic.Int64
	address, on := doctored(t, s.broker, rewrite{"/api/queues/" + s.vhost + "/returns.failed/bindings", func(answer any) any {
		if looks.Add(1) == 2 {
			_, err := ch.QueueDeclare("returns", true, false, false, false, nil)
			assert.NoError(t, err)
		}
		return answer
	}})
	on.Store(true)
	permissions := ops.OperatorPermissions(s.ladder)
	permissions.Configure += `|\.failed$`
	permissions.Read += `|\.failed$`
	url := s.user(permissions)
	operator := s.newOperator(func(c *ops.Config) {
		c.Connection = fixture.ConnectionTo(url)
		c.ManagementURL = address
	})

	cleaned, err := operator.Clean(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 2, looks.Load())
	assert.ElementsMatch(t, []string{s.ladder.EntryQueue("gone"), "gone.failed"}, cleaned.Queues)
	after, err := api.BindingsTo(ctx, s.vhost, s.ladder.EntryQueue("returns"))
	require.NoError(t, err)
	assert.ElementsMatch(t, before, after)
}

func TestCleanAndRemoveDeleteTheExchangesOfReplays(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	ctx, ch := fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	name, other := s.ladder.String()+wire.ReplayInfix+"ABCDEFGHIJ", "other.1x1s"+wire.ReplayInfix+"ABCDEFGHIJ"
	interrupt := func(name string) {
		require.NoError(t, ch.ExchangeDeclare(name, "fanout", true, true, false, false, nil))
		require.NoError(t, ch.QueueBind(boundQueue, "", name, false, nil))
	}
	interrupt(name)
	interrupt(other)
	assert.Empty(t, s.inspect().Findings)
	cleaned, err := s.operator.Clean(ctx)
	require.NoError(t, err)
	assert.Equal(t, []string{name}, cleaned.Exchanges)

	interrupt(name)
	require.NoError(t, s.operator.RemoveByForce(ctx))
	assert.NotContains(t, s.exchanges(), name)
	assert.Contains(t, s.exchanges(), other)
}

// failThroughTopic leaves messages in a failed queue that need an exchange for their replay.
func failThroughTopic(t *testing.T, s *site, queue string, n int) {
	t.Helper()
	stop := fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: queue, Retry: ladder.NoRetry{}},
		func(context.Context, *ladder.Delivery) error { return fixture.ErrTest })
	s.do(func(ch *amqp.Channel) error { return ch.QueueBind(queue, "order.*", "amq.topic", false, nil) })
	s.putThrough("amq.topic", "order.created", n, func(int) amqp.Publishing { return amqp.Publishing{} })
	fixture.WaitForCount(t, s.url, ladder.FailedQueue(queue), n)
	require.NoError(t, stop())
}

func TestCleanLosesNothingOfARunningReplay(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	ctx := fixture.Unhurried(t)
	const n = 20
	failThroughTopic(t, s, "orders", n)

	var result ops.Result
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = s.operator.Rate(4).ReplayFailed(ctx, "orders", nil)
		done <- err
	}()
	s.until("the replay runs", func() bool { return fixture.MessageCount(t, s.url, "orders") > 0 })
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	exchanges, err := api.Exchanges(ctx, s.vhost, wire.ReplayInfix)
	require.NoError(t, err)
	assert.False(t, slices.ContainsFunc(exchanges, func(e management.Exchange) bool { return e.AutoDelete }), "a deletion could break it")
	_, err = s.operator.Clean(ctx)
	require.NoError(t, err)
	if err := fixture.Receive(t, done); err == nil && result.Done < n {
		assert.NotEmpty(t, result.Errors)
	}
	fixture.WaitForCount(t, s.url, "orders", result.Done)
	fixture.WaitForCount(t, s.url, "orders.failed", n-result.Done)
}

// The replay's exchange outlives the queue, and must not swallow the messages.
func TestReplayLosesNothingToADeletedQueue(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	const n = 3
	failThroughTopic(t, s, "orders", n)
	o, proxy := s.through()
	stalled := proxy.StallAt("order.created") // the first publish, which follows the exchange's binding
	var result ops.Result
	var replay sync.WaitGroup
	replay.Go(func() { result, _ = o.ReplayFailed(fixture.Unhurried(t), "orders", nil) })
	fixture.Receive(t, stalled)
	deleteQueue("orders")(s)
	assert.Contains(t, strings.Join(s.exchanges(), " "), wire.ReplayInfix)
	proxy.Pass()
	replay.Wait()
	assert.Zero(t, result.Done, brokertest.LostOrEarly)
	fixture.WaitForCount(t, s.url, "orders.failed", n)
	assert.NotContains(t, strings.Join(s.exchanges(), " "), wire.ReplayInfix)
}
