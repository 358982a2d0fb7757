package ladder

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder/internal/confirm"
)

func TestSavingHopsKeepsTheRangeOfTheJitter(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l, err := New(Config{
			Unit:   rapid.SampledFrom([]time.Duration{time.Millisecond, 7 * time.Millisecond, time.Second}).Draw(t, "unit"),
			Levels: rapid.IntRange(1, 28).Draw(t, "levels"),
		})
		require.NoError(t, err)
		b := ExponentialBackoff{
			Initial:    time.Duration(rapid.Int64Range(1, math.MaxInt64/2).Draw(t, "initial")),
			Multiplier: rapid.Float64Range(1, 10).Draw(t, "multiplier"),
			Jitter:     rapid.Float64Range(0.001, 1).Draw(t, "jitter"),
		}
		b.Max = b.Initial + time.Duration(rapid.Int64Range(0, math.MaxInt64/2).Draw(t, "more"))
		attempt := rapid.IntRange(1, 50).Draw(t, "attempt")
		drawn := func(share float64) time.Duration { return min(b.delay(attempt, share), l.Horizon()) }
		delay := drawn(rapid.Float64Range(-1, 1).Draw(t, "share"))

		moved, _ := l.reduceHops(b, attempt, delay)
		require.GreaterOrEqual(t, moved, drawn(-1))
		require.LessOrEqual(t, moved, drawn(1))
		require.GreaterOrEqual(t, moved, delay-delay/4)
	})
}

func TestSavingHopsKeepsMessagesSpreadOut(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	// follow returns the mean hops of messages that fail together, and for each attempt how many
	// come back in the busiest second.
	follow := func(b ExponentialBackoff, save bool) (hops float64, peaks []int) {
		random, due := rand.New(rand.NewPCG(1, 2)), make([]uint64, 20_000)
		for attempt := 1; attempt < b.MaxAttempts; attempt++ {
			perSecond := map[uint64]int{}
			for i := range due {
				delay := b.delay(attempt, 2*random.Float64()-1)
				if save {
					delay, _ = l.reduceHops(b, attempt, delay)
				}
				units := ceilUnits(delay, time.Second)
				hops += float64(bits.OnesCount64(units))
				due[i] += units
				perSecond[due[i]]++
			}
			peaks = append(peaks, slices.Max(slices.Collect(maps.Values(perSecond))))
		}
		return hops / float64(len(due)*len(peaks)), peaks
	}
	for _, b := range []ExponentialBackoff{
		{}, {Initial: 10 * time.Second}, {Initial: time.Minute, Multiplier: 1}, {Multiplier: 4, MaxAttempts: 7}, {Multiplier: 10, MaxAttempts: 5},
	} {
		hops, peaks := follow(b.withDefaults(), false)
		fewer, peaksThen := follow(b.withDefaults(), true)
		t.Logf("%+v: %.2f hops instead of %.2f; peaks %v instead of %v", b, fewer, hops, peaksThen, peaks)
		assert.Less(t, fewer, hops, "%+v", b)
		if b.Multiplier <= 2 {
			assert.Less(t, fewer, 0.75*hops, "%+v", b)
		}
		for i, peak := range peaks {
			assert.LessOrEqual(t, peaksThen[i], peak*5/4, "%+v, attempt %d", b, i+1)
		}
	}
}

// slowSender takes some milliseconds to send a message, and notes the units of its route.
type slowSender struct {
	confirm.Sender
	units []uint64
}

func (s *slowSender) Send(_ context.Context, m *confirm.Message) error {
	time.Sleep(3 * time.Millisecond)
	_, key, err := m.Path.Route()
	units, _, parseErr := m.Path.(*outgoing).ladder.ParseKey(key)
	s.units = append(s.units, units)
	return errors.Join(err, parseErr)
}

func TestRetriesKeepTheirFewHopsWhileTheyAreSent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, err := New(Config{Unit: time.Millisecond})
		require.NoError(t, err)
		connection, sender := &Connection{URLs: []string{"amqp://localhost"}, Logger: slog.New(slog.DiscardHandler)}, &slowSender{}
		p, err := internals{}.NewPublisher(l, PublisherConfig{Connection: connection}, sender)
		require.NoError(t, err)
		worker, _, err := internals{}.NewWorker(l, ConsumerConfig{Connection: connection, Queue: "work", Retry: &ExponentialBackoff{Initial: 8192 * time.Millisecond}},
			func(context.Context, *Delivery) error { return errors.New("busy") }, p)
		require.NoError(t, err)
		for range 100 {
			worker.Handle(t.Context(), amqp.Delivery{Acknowledger: new(Delivery).clone().Acknowledger, RoutingKey: "work", Headers: amqp.Table{HeaderAttempt: int64(2)}})
		}
		require.Len(t, sender.units, 100)
		for _, units := range sender.units {
			assert.InDelta(t, 16384, units, 16384/5)
			assert.LessOrEqual(t, bits.OnesCount64(units), 5, "%b", units)
		}
	})
}

type embeddedBackoff struct{ ExponentialBackoff }

func (embeddedBackoff) Next(int, error) (time.Duration, bool) { return 255 * time.Second, true }

func TestExactDelaysOfRetriesDoNotMove(t *testing.T) {
	t.Parallel()
	l, err := New(Config{Levels: 8})
	require.NoError(t, err)
	const delay = 255 * time.Second // the horizon
	failure := errors.New("busy")
	for _, v := range []decision{
		l.applyRetryPolicy(ExponentialBackoff{Initial: delay, Multiplier: 1, Jitter: -1}, 2, failure, false),
		l.applyRetryPolicy(ExponentialBackoff{Initial: time.Hour}, 2, failure, false),
		l.applyRetryPolicy(FixedSteps{delay, delay}, 2, failure, false),
		l.applyRetryPolicy(embeddedBackoff{}, 9, failure, false),
		l.applyRetryPolicy(ExponentialBackoff{}, 9, RetryAfter(delay), false),
	} {
		assert.Equal(t, delay, v.delay)
		assert.Zero(t, v.slack)
	}
}

type panickingPolicy struct{}

func (panickingPolicy) Next(int, error) (time.Duration, bool) { panic("a bug") }

func TestPanicOfARetryPolicyIsLoggedWithItsStack(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	var log strings.Builder
	connection := &Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	sender := &strictSender{t: t, peer: confirm.Peer{FrameSize: defaultFrame}}
	publisher, err := internals{}.NewPublisher(l, PublisherConfig{Connection: connection}, sender)
	require.NoError(t, err)
	config := ConsumerConfig{Connection: connection, Queue: "orders", Retry: panickingPolicy{}}
	w, _, err := internals{}.NewWorker(l, config, func(context.Context, *Delivery) error { return assert.AnError }, publisher)
	require.NoError(t, err)

	w.Handle(t.Context(), amqp.Delivery{Acknowledger: new(settlementCounter)})
	assert.Regexp(t, `the retry policy panicked" queue=orders .*panic="a bug" stack=.*panickingPolicy`, log.String())
	require.Len(t, sender.stored, 1)
	assert.Contains(t, sender.stored[0].Headers[HeaderFailureReason], "the retry policy panicked: a bug")
}
