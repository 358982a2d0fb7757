package ladderotel_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderotel"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/ops"
)

// books has the expected values of the metrics, by series.
type books struct {
	mu       sync.Mutex
	values   map[string]float64
	hops     float64
	lateness []time.Duration // of first attempts
	asked    map[string]bool // messages that asked for a later attempt, by id
}

func newBooks() *books { return &books{values: map[string]float64{}, asked: map[string]bool{}} }

// A publisherBooks is an Observer that records the outcomes of publishes and passes them on.
type publisherBooks struct {
	*ladderotel.Observer
	books *books
}

func (b publisherBooks) Published(ctx context.Context, e ladder.PublishEvent) {
	b.Observer.Published(ctx, e)
	b.books.mu.Lock()
	defer b.books.mu.Unlock()
	values := b.books.values
	if e.Attempts > 1 {
		values["ladder.publish.resent{}"] += float64(e.Attempts - 1)
	}
	if e.Err != nil {
		values[fmt.Sprintf("messaging.client.sent.messages{error.type=%s,ladder.level=%d}", ladderotel.PublishErrorType(e.Err), e.Level)]++
		values[fmt.Sprintf("messaging.client.operation.duration{error.type=%s}", ladderotel.PublishErrorType(e.Err))]++
		return
	}
	values[fmt.Sprintf("messaging.client.sent.messages{ladder.level=%d}", e.Level)]++
	values["messaging.client.operation.duration{}"]++
	values["ladder.publish.hops{}"]++
	b.books.hops += float64(e.Hops)
}

// handled records an attempt and its outcome.
func (b *books) handled(d *ladder.Delivery, outcome ladder.Outcome, kind string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	const queue = "messaging.destination.name=work"
	postponed := ""
	if outcome == ladder.OutcomeRetried && kind == "" {
		postponed = "ladder.postponed=true,"
	}
	b.values[fmt.Sprintf("messaging.client.consumed.messages{ladder.outcome=%s,%s%s}", outcome, postponed, queue)]++
	if kind != "" {
		kind = "error.type=" + kind + ","
	}
	b.values[fmt.Sprintf("messaging.process.duration{%s%s}", kind, queue)]++
	if d.Attempt == 1 {
		b.values["ladder.lateness{"+queue+"}"]++
		b.lateness = append(b.lateness, max(d.Lateness, 0))
	}
}

// handle does what the body of a message says, and records it.
func (b *books) handle(_ context.Context, d *ladder.Delivery) error {
	switch what := string(d.Body); {
	case what == "fails twice" && d.Attempt <= 2:
		b.handled(d, ladder.OutcomeRetried, "error")
		return errTest
	case what == "fails":
		b.handled(d, ladder.OutcomeFailed, "error")
		return ladder.Permanent(errTest)
	case what == "panics" && d.Attempt == 1:
		b.handled(d, ladder.OutcomeRetried, "panic")
		panic("a handler's panic")
	case what == "times out" && d.Attempt == 1:
		b.handled(d, ladder.OutcomeRetried, "timeout")
		return fmt.Errorf("it took too long: %w", context.DeadlineExceeded)
	case what == "asks for later" && b.asks(d.MessageId):
		b.handled(d, ladder.OutcomeRetried, "")
		return ladder.RetryAfter(200 * time.Millisecond)
	}
	b.handled(d, ladder.OutcomeHandled, "")
	return nil
}

// asks reports whether a message asks for a later attempt for the first time.
func (b *books) asks(id string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.asked[id] {
		return false
	}
	b.asked[id] = true
	return true
}

// expected returns the expected values of all sums. up and lost are numbers of connections.
func (b *books) expected(up, lost float64) map[string]float64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	values := map[string]float64{"ladder.connections{}": up, "ladder.connection.losses{}": lost, "ladder.blocked{}": 0, "ladder.publish.resent{}": 0}
	maps.Copy(values, b.values)
	return values
}

// sums are the metrics of an Observer.
func sums(s series) map[string]float64 {
	return s.of("messaging.", "ladder.publish.", "ladder.lateness", "ladder.connection", "ladder.blocked")
}

func TestFaultMetricsShowWhatHappens(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	if !broker.CanControl() {
		t.Skip("needs a private broker")
	}
	// The top level holds messages for longer than the test takes.
	const top, long = 13, 1500 * time.Second
	l := newLadder(t, ladder.Config{Name: "counted", Unit: 100 * time.Millisecond, Levels: top + 1})
	target := broker.VHost(t)
	brokertest.UseLevels(t, target)
	uri, err := amqp.ParseURI(target)
	require.NoError(t, err)
	o, b := newTelemetry(t, l), newBooks()
	observer := publisherBooks{o.Observer, b}
	operator, err := ops.New(ops.Config{Ladder: l, Connection: brokertest.Steered(&ladder.Connection{URLs: []string{target}}), ManagementURL: broker.ManagementURL()})
	require.NoError(t, err)
	t.Cleanup(operator.Close)

	proxy, through := brokertest.Proxied(t, target)
	p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: patient(observer, through)})
	require.NoError(t, err)
	require.NoError(t, p.Ping(testwait.Context(t)))
	stop := run(t, l, ladder.ConsumerConfig{
		Connection: patient(o.Observer, target), Queue: "work", Destinations: []string{"work"},
		Retry: ladder.FixedSteps{50 * time.Millisecond, 50 * time.Millisecond},
	}, o.Middleware(b.handle))
	require.InDelta(t, 3, o.collect(t)["ladder.connections{}"].value, 0)

	// Handled, retried, failed, parked and refused.
	bodies := map[string]int{"is handled": 20, "fails twice": 3, "fails": 2, "panics": 1, "times out": 1, "asks for later": 1}
	var batch []ladder.Message
	add := func(n int, destination string, delay time.Duration, body string) {
		for range n {
			batch = append(batch, ladder.Message{Destination: destination, Delay: delay, Publishing: amqp.Publishing{Body: []byte(body)}})
		}
	}
	for body, n := range bodies {
		add(n, "work", 0, body)
	}
	add(4, "nobody", 0, "is parked")
	add(3, "work", 3*time.Second, "is handled later")
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
	for range 2 {
		require.ErrorIs(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{Expiration: "1"}), ladder.ErrInvalidMessage)
	}
	require.ErrorIs(t, p.PublishDelayed(testwait.Context(t), "work", 24*time.Hour, amqp.Publishing{}), ladder.ErrDelayTooLong)
	o.until(t, func(s series) bool {
		handled := s["messaging.client.consumed.messages{ladder.outcome=handled,messaging.destination.name=work}"].value
		failed := s["messaging.client.consumed.messages{ladder.outcome=failed,messaging.destination.name=work}"].value
		return handled == 29 && failed == 2
	})

	// The message is late by the time that the broker pauses after it is due. On a busy machine it
	// can be due before the pause.
	const late = 3 * time.Second
	var s series
	handled := 29.0
	for delay, inTime := 5*time.Second, false; !inTime; delay *= 2 {
		due := time.Now().Add(delay)
		require.NoError(t, p.PublishAt(testwait.Context(t), "work", due, amqp.Publishing{Body: []byte("is late")}))
		require.NoError(t, broker.Pause(testwait.Context(t)))
		if inTime = time.Now().Before(due); inTime {
			time.Sleep(time.Until(due.Add(late)))
		}
		require.NoError(t, broker.Resume(testwait.Context(t)))
		handled++
		s = o.until(t, func(s series) bool {
			return s["messaging.client.consumed.messages{ladder.outcome=handled,messaging.destination.name=work}"].value == handled
		})
	}
	lateness := s["ladder.lateness{messaging.destination.name=work}"]
	var sum time.Duration
	overTwo := uint64(0)
	for _, d := range b.lateness {
		sum += d
		if d > 2500*time.Millisecond {
			overTwo++
		}
	}
	require.GreaterOrEqual(t, sum, late)
	require.GreaterOrEqual(t, overTwo, uint64(1))
	assert.InDelta(t, sum.Seconds(), lateness.sum, 0.001)
	var over uint64
	for _, n := range lateness.buckets[11:] { // above 2.5 s
		over += n
	}
	assert.Equal(t, overTwo, over)
	assert.InDelta(t, 8, s["messaging.client.consumed.messages{ladder.outcome=retried,messaging.destination.name=work}"].value, 0)

	// Nacked by a full level.
	require.NoError(t, broker.SetPolicy(testwait.Context(t), uri.Vhost, "limit", brokertest.Policy{
		Pattern: fmt.Sprintf(`level-%d$`, top), ApplyTo: "queues", Definition: map[string]any{"max-length": 2},
	}))
	waiting, nacked := 0, 0
	for deadline := time.Now().Add(testwait.Limit); nacked < 3; {
		require.True(t, time.Now().Before(deadline))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		err := p.PublishDelayed(ctx, "work", long, amqp.Publishing{})
		cancel()
		switch {
		case err == nil:
			waiting++
		case errors.Is(err, ladder.ErrOutcomeUnknown): // the deadline can come while an attempt has no answer yet
		default:
			require.ErrorIs(t, err, ladder.ErrNacked)
			nacked++
		}
	}
	s = o.collect(t)
	assert.InDelta(t, nacked, s[fmt.Sprintf("messaging.client.sent.messages{error.type=nacked,ladder.level=%d}", top)].value, 0)
	assert.InDelta(t, waiting, s[fmt.Sprintf("messaging.client.sent.messages{ladder.level=%d}", top)].value, 0)
	assert.InDelta(t, 3, s["messaging.client.sent.messages{error.type=invalid,ladder.level=-1}"].value, 0)

	// The state of the broker, by an inspection.
	inspection, err := ladderotel.RegisterInspection(operator, ladderotel.InspectionConfig{MeterProvider: o.provider, MinInterval: time.Nanosecond, Wait: testwait.Limit})
	require.NoError(t, err)
	s = o.until(t, func(s series) bool {
		inTop := s[fmt.Sprintf("ladder.level.messages{ladder.level=%d}", top)].value
		// Messages that dead-letter workers hold are reported some seconds late, and count as
		// waiting.
		return inTop >= float64(waiting) && inTop == s["ladder.waiting{}"].value && s["ladder.parked{}"].value == 4 &&
			s["ladder.findings{ladder.code=policy-max-length,ladder.severity=error}"].value == 1
	})
	assert.InDelta(t, 1, s["ladder.inspection.up{}"].value, 0)
	assert.InDelta(t, 819.2, s[fmt.Sprintf("ladder.level.wait{ladder.level=%d}", top)].value, 0)
	for k := range top + 1 {
		assert.Contains(t, s, fmt.Sprintf("ladder.level.messages{ladder.level=%d}", k))
	}
	require.NoError(t, inspection.Close())
	require.NoError(t, inspection.Close())
	assert.Empty(t, o.collect(t).of("ladder.inspection.up", "ladder.waiting", "ladder.level."), "it is not reported any more")

	// Blocked.
	_, err = broker.Ctl(testwait.Context(t), "set_vm_memory_high_watermark", "0")
	require.NoError(t, err)
	blocked := 0
	o.until(t, func(s series) bool {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if errors.Is(p.PublishDelayed(ctx, "nobody", 0, amqp.Publishing{}), ladder.ErrBlocked) {
			blocked++
		}
		return blocked > 0 && s["ladder.blocked{}"].value == 1
	})
	_, err = broker.Ctl(testwait.Context(t), "set_vm_memory_high_watermark", "0.9")
	require.NoError(t, err)
	s = o.until(t, func(s series) bool { return s["ladder.blocked{}"].value == 0 })
	total := 0.0
	for _, kind := range []string{"blocked", "unknown"} {
		total += s[fmt.Sprintf("messaging.client.operation.duration{error.type=%s}", kind)].value
	}
	assert.GreaterOrEqual(t, total, float64(blocked))

	// Lost.
	proxy.Cut()
	o.until(t, func(s series) bool {
		return s["ladder.connection.losses{}"].value == 1 && s["ladder.connections{}"].value == 3
	})

	// Unroutable: the ladder has lost its bindings, and a passive publisher does not declare them.
	conn, err := amqp.Dial(target)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	parked, found, err := ch.Get(l.ParkingQueue(), false)
	require.NoError(t, err)
	require.True(t, found)
	assert.False(t, parked.Redelivered, "inspections have left it alone")
	for _, binding := range l.Topology().Bindings {
		if binding.Target == ladder.ToExchange {
			require.NoError(t, ch.ExchangeUnbind(binding.Destination, binding.Key, binding.Source, false, nil))
		} else {
			require.NoError(t, ch.QueueUnbind(binding.Destination, binding.Key, binding.Source, nil))
		}
	}
	passive, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{target}, Observer: observer}), Passive: true})
	require.NoError(t, err)
	for range 5 {
		require.ErrorIs(t, passive.PublishDelayed(testwait.Context(t), "work", long/2, amqp.Publishing{}), ladder.ErrUnroutable)
	}
	s = o.collect(t)
	assert.InDelta(t, 5, s[fmt.Sprintf("messaging.client.sent.messages{error.type=unroutable,ladder.level=%d}", top-1)].value, 0)

	assert.Equal(t, b.expected(4, 1), sums(s))
	assert.InDelta(t, b.hops, s["ladder.publish.hops{}"].sum, 0)
	stop()
	require.NoError(t, passive.Close(testwait.Context(t)))
	require.NoError(t, p.Close(testwait.Context(t)))
	assert.Equal(t, b.expected(0, 1), sums(o.collect(t)))
}

// TestSeriesAreBounded also checks ladder.level for exact delays, on a virtual clock.
func TestSeriesAreBounded(t *testing.T) {
	t.Parallel()
	const many = 1000
	l := newLadder(t, ladder.Config{Levels: 20})
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		o := newTelemetry(t, l)
		destinations := make([]string, many)
		for i := range destinations {
			destinations[i] = fmt.Sprintf("customer.%d", i)
		}
		b.Consume(ladder.ConsumerConfig{Queue: "work", Destinations: destinations, Connection: &ladder.Connection{Observer: o}, Retry: ladder.FixedSteps{time.Minute}},
			o.Middleware(func(_ context.Context, d *ladder.Delivery) error {
				if d.Attempt == 1 && d.Body[0] == 1 {
					return fmt.Errorf("an error of %s alone", d.MessageId)
				}
				return nil
			}))
		p := b.PublisherWith(ladder.PublisherConfig{Connection: &ladder.Connection{Observer: o}})
		publish := func(destination string, delay time.Duration, fails byte) {
			require.NoError(t, p.PublishDelayed(t.Context(), destination, delay, amqp.Publishing{Body: []byte{fails}}))
		}
		// One message for each level, and one that fails.
		for k := -1; k < 20; k++ {
			publish("customer.0", time.Duration(1<<(k+1)/2)*time.Second, 0)
		}
		publish("customer.0", time.Second<<20-time.Second, 1)
		require.Error(t, p.PublishDelayed(t.Context(), "customer.0", time.Second<<20, amqp.Publishing{}))
		b.Drain()
		before := o.collect(t)
		for k := -1; k < 20; k++ {
			want := 1.0
			if k == 19 {
				want = 2 // including the one that fails
			}
			assert.InDelta(t, want, before[fmt.Sprintf("messaging.client.sent.messages{ladder.level=%d}", k)].value, 0)
		}
		assert.InDelta(t, 20+20, before["ladder.publish.hops{}"].sum, 0, "20 powers of two, and 20 hops at the horizon")
		assert.Zero(t, before["ladder.lateness{messaging.destination.name=work}"].sum)

		for i, destination := range destinations {
			publish(destination, time.Duration(i+1)*1040*time.Second, byte(i%2))
			if i%10 == 0 {
				require.Error(t, p.PublishDelayed(t.Context(), destination, 300*time.Hour+time.Duration(i)*time.Second, amqp.Publishing{}))
			}
		}
		b.Drain()
		after := o.collect(t)
		assert.Equal(t, before.names(), after.names())
		assert.InDelta(t, many+23+100, total(after, "messaging.client.sent.messages{"), 0)
		assert.InDelta(t, 22+1+many+many/2, total(after, "messaging.client.consumed.messages{"), 0)
	})
}

// total adds up all series of a metric.
func total(s series, metric string) float64 {
	sum := 0.0
	for _, value := range s.of(metric) {
		sum += value
	}
	return sum
}

// patient returns a connection that survives a pause of the broker.
func patient(o ladder.Observer, url string) *ladder.Connection {
	return brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o, Heartbeat: testwait.Limit})
}
