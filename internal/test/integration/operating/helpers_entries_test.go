package operating_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// refusing returns the arguments of a queue that is full with one or two messages.
func refusing() amqp.Table {
	return amqp.Table{"x-queue-type": "quorum", "x-max-length": int64(1), "x-overflow": "reject-publish"}
}

// failOnce returns a handler that fails each first attempt. It collects all attempts, each with its
// own MessageId.
func failOnce(got *fixture.Arrivals) ladder.Handler {
	return func(_ context.Context, d *ladder.Delivery) error {
		d.MessageId = fmt.Sprint(d.MessageId, "/", d.Attempt)
		got.Add(d, d.Queue)
		if d.Attempt == 1 {
			return errors.New("busy")
		}
		return nil
	}
}

// retrying starts a consumer with failOnce. Its retries wait for one unit.
func retrying(t *testing.T, l *ladder.Ladder, config ladder.ConsumerConfig) (got *fixture.Arrivals, stop func() error) {
	t.Helper()
	got, config.Retry = &fixture.Arrivals{}, ladder.FixedSteps{l.Config().Unit}
	return got, fixture.Start(t, l, config, failOnce(got))
}

// sendMany publishes n messages to each destination, with a delay of one unit.
func sendMany(tb testing.TB, p *ladder.Publisher, l *ladder.Ladder, n int, destinations ...string) {
	tb.Helper()
	var batch []ladder.Message
	for _, destination := range destinations {
		for range n {
			batch = append(batch, ladder.Message{Destination: destination, Delay: l.Config().Unit})
		}
	}
	require.NoError(tb, p.PublishBatch(testwait.Context(tb), batch, fixture.Internals.WholeDelay()))
}

// keepSending publishes a message every few milliseconds, every other one with a delay. stop returns
// how many.
func keepSending(t *testing.T, p *ladder.Publisher, destination string) (stop func() int) {
	t.Helper()
	sending, end := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var sent int
	wg.Go(func() {
		for ; sending.Err() == nil; sent++ {
			delay := time.Duration(sent%2) * 10 * time.Millisecond
			assert.NoError(t, p.PublishDelayed(context.WithoutCancel(sending), destination, delay, amqp.Publishing{}))
			time.Sleep(5 * time.Millisecond)
		}
	})
	stop = func() int {
		end()
		wg.Wait()
		return sent
	}
	t.Cleanup(func() { stop() })
	return stop
}

// entered counts the arrivals that have passed their queue's entry, by attempt.
func entered(l *ladder.Ladder, list []fixture.Arrival) map[int]int {
	counts := map[int]int{}
	for _, a := range list {
		if a.Exchange == l.EntryQueue(a.From) {
			counts[a.Attempt]++
		}
	}
	return counts
}

// sameHoldingQueue returns a destination that shares its holding queue with another.
func sameHoldingQueue(l *ladder.Ladder, prefix, other string) string {
	for i := 0; ; i++ {
		if destination := fmt.Sprint(prefix, i); l.HoldingQueue(destination) == l.HoldingQueue(other) {
			return destination
		}
	}
}

// mark sets a mark by hand.
func (s *site) mark(m entry.Mark) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(string(m), "fanout", true, false, true, false, nil)
	})
	s.do(func(ch *amqp.Channel) error { return ch.ExchangeBind(string(m), "", string(m), false, nil) })
}

// isolatingNew makes the ladder isolate new queues, and leaves the bound queue as it is.
func (s *site) isolatingNew() *site {
	s.Helper()
	s.mark(entry.AllIsolated(s.ladder.String()))
	return s
}

// isolate calls Isolate for some queues.
func isolate(ctx context.Context, o *ops.Operator, config ops.IsolateConfig, queues ...string) error {
	config.Queues = queues
	_, err := o.Isolate(ctx, config)
	return err
}

var checked, forced, undone = ops.IsolateConfig{}, ops.IsolateConfig{Force: true}, ops.IsolateConfig{Undo: true}

// hashedQueue is too long to appear in the name of its entry.
var hashedQueue = strings.Repeat("q", 65)

// declareConsumers declares queues with their entries, and binds them to boundDestination.
func (s *site) declareConsumers(queues ...string) {
	s.Helper()
	s.isolatingNew()
	for _, queue := range queues {
		require.NoError(s, s.operator.Declare(fixture.Unhurried(s), ops.ConsumerObjects{Queue: queue, Destinations: []string{boundDestination}}))
	}
}

// declareOrders declares the isolated queue orders.
func declareOrders(s *site) {
	require.NoError(s, s.isolatingNew().operator.Declare(testwait.Context(s), ops.ConsumerObjects{Queue: "orders", Destinations: []string{"order"}}))
}

// undelayedPassEntry publishes a message without a delay, and reports whether it has passed the entry
// queue. The queue must be empty and have no consumer.
func (s *site) undelayedPassEntry(queue, destination string) bool {
	s.Helper()
	return s.passesEntry(queue, destination, 0)
}

// passesEntry is like undelayedPassEntry, for any delay. It checks that the message arrives once.
func (s *site) passesEntry(queue, destination string, delay time.Duration) bool {
	s.Helper()
	s.putDue("probe", destination, delay, amqp.Table{})
	s.waitForDepth(queue, 1)
	got := s.take(queue)
	require.Len(s, got, 1)
	return got[0].Exchange == s.ladder.EntryQueue(queue)
}

func (s *site) isIsolated(queue string) bool {
	s.Helper()
	return slices.Contains(s.exchanges(), string(entry.Of(s.ladder.String(), queue).Isolated()))
}

// keyOf returns the binding key of a destination, which may have wildcards.
func (s *site) keyOf(destination string) string {
	return strings.Repeat("*.", s.ladder.Config().Levels) + destination
}

// bindByHand binds a queue to the delivery exchange.
func (s *site) bindByHand(queue, destination string) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		return ch.QueueBind(queue, s.keyOf(destination), s.ladder.DeliveryExchange(), false, nil)
	})
}

// bindingsFrom returns the bindings of an exchange.
func (s *site) bindingsFrom(exchange string) []management.Binding {
	s.Helper()
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(s, err)
	defer api.Close()
	bindings, err := api.BindingsFrom(testwait.Context(s), s.vhost, exchange)
	require.NoError(s, err)
	return bindings
}

// boundTo returns the queues and exchanges that the delivery exchange sends a destination to.
func (s *site) boundTo(destination string) (names []string) {
	s.Helper()
	for _, b := range s.bindingsFrom(s.ladder.DeliveryExchange()) {
		if b.Key == s.keyOf(destination) {
			names = append(names, b.Destination)
		}
	}
	return names
}

func (s *site) splitter(queue string) string { return entry.Of(s.ladder.String(), queue).Splitter() }
