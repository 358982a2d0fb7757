package laddertest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// A provider is a dependency that is down for a while, and the handler that calls it.
type provider struct {
	ladder.NopObserver

	start     time.Time
	outage    time.Duration
	down      error
	calls     []time.Duration
	succeeded int
	last      time.Duration // the last success

	log   bytes.Buffer
	holds []ladder.HoldBackEvent
	free  int // attempts that did not count
}

// consumeWith starts the consumer of the queue "work", whose provider is down from now on.
func consumeWith(b *laddertest.Broker, config ladder.ConsumerConfig, outage time.Duration, down error) *provider {
	p := &provider{start: time.Now(), outage: outage, down: down}
	config.Queue, config.Destinations = "work", []string{"work"}
	config.Connection = &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&p.log, nil)), Observer: p}
	b.Consume(config, p.handle)
	return p
}

func (p *provider) handle(_ context.Context, d *ladder.Delivery) error {
	now := time.Since(p.start)
	p.calls = append(p.calls, now)
	if now < p.outage || string(d.Body) == "bad" {
		return p.down
	}
	p.succeeded, p.last = p.succeeded+1, now
	return nil
}

func (p *provider) HoldBackBegan(e ladder.HoldBackEvent) { p.holds = append(p.holds, e) }
func (p *provider) HoldBackEnded(e ladder.HoldBackEvent) { p.holds = append(p.holds, e) }

func (p *provider) Handled(_ context.Context, e ladder.HandleEvent) {
	if e.Postponed {
		p.free++
	}
}

func (p *provider) logged(text string) int { return strings.Count(p.log.String(), text) }

// publishEvery publishes n messages, the first one now.
func publishEvery(t *testing.T, b *laddertest.Broker, n int, interval time.Duration) {
	t.Helper()
	for i := range n {
		publish(t, b, "work", time.Duration(i)*interval, fmt.Sprint(i))
	}
}

func seconds(values ...time.Duration) []time.Duration {
	for i := range values {
		values[i] *= time.Second
	}
	return values
}

func TestOutageCostsNoMessageItsAttempts(t *testing.T) {
	t.Parallel()
	for name, down := range map[string]error{
		"without a time": fmt.Errorf("send: %w", ladder.Unavailable(errDown)),
		"with a time":    ladder.UnavailableFor(errDown, 10*time.Second),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t, func(t *testing.T, b *laddertest.Broker) {
				t.Helper()
				p := consumeWith(b, ladder.ConsumerConfig{}, 30*time.Minute, down)
				publishEvery(t, b, 1800, time.Second)
				b.Drain()
				t.Logf("%d calls, the last success %v after the recovery", len(p.calls), p.last-p.outage)
				assert.Empty(t, b.Failed("work"))
				assert.Equal(t, 1800, p.succeeded)
				assert.LessOrEqual(t, len(p.calls), 2000)
				assert.LessOrEqual(t, p.last, p.outage+35*time.Second)

				assert.Equal(t, 1, p.logged("consumer holds back\" queue=work error="))
				assert.Equal(t, 1, p.logged(" status work"))
				assert.Equal(t, 1, p.logged("no longer holds back"))
				assert.Zero(t, p.logged("message is late"))
				assert.LessOrEqual(t, p.logged("\n"), 7, p.log.String())
				require.Len(t, p.holds, 2)
				require.ErrorIs(t, p.holds[0].Err, errDown)
				assert.InDelta(t, 30*time.Minute, p.holds[1].Duration, float64(35*time.Second))
			})
		})
	}
}

func TestProbesDoubleTheirPauses(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Hour}}, 2*time.Minute, ladder.Unavailable(errDown))
		publishEvery(t, b, 7, 0)
		b.Advance(10 * time.Minute)
		assert.Equal(t, seconds(0, 0, 0, 0, 0, 1, 3, 7, 15, 31, 61, 91, 121, 121), p.calls)
		assert.Equal(t, 7, p.free)
		b.Drain()
		assert.Equal(t, 7, p.succeeded, "with the five whose attempts counted")
	})
}

func TestGivenTimeHoldsBackAtOnce(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ given, held, waited time.Duration }{
		{45 * time.Second, 45 * time.Second, 45 * time.Second},
		{20 * time.Hour, time.Hour, 20 * time.Hour},
		{1000 * time.Hour, time.Hour, 24 * time.Hour},
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{}, time.Second, ladder.UnavailableFor(errDown, c.given))
			publishEvery(t, b, 3, 0)
			b.Drain()
			assert.Equal(t, []time.Duration{0, c.held, c.held, c.waited}, p.calls)
			assert.Equal(t, c.waited, b.Published()[3].Delay, "other consumers must not get the retry earlier either")
		})
	}
}

// A ladder of ten levels brings each message back long before the time.
func TestNoMessageFailsBeforeTheGivenTime(t *testing.T) {
	t.Parallel()
	for _, levels := range []int{10, ladder.DefaultLevels} {
		l, err := ladder.New(ladder.Config{Levels: levels})
		require.NoError(t, err)
		for _, messages := range []int{1, 2, 4, 100} {
			laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
				t.Helper()
				reset, handled := time.Now().Add(20*time.Hour), 0
				b.Consume(ladder.ConsumerConfig{
					Queue: "work", Destinations: []string{"work"}, Retry: ladder.FixedSteps{time.Second},
					Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
				}, func(context.Context, *ladder.Delivery) error {
					if wait := time.Until(reset); wait > 0 {
						return ladder.UnavailableFor(errDown, wait)
					}
					handled++
					return nil
				})
				publishEvery(t, b, messages, 0)
				b.Advance(20*time.Hour + time.Minute)
				assert.Equal(t, messages, handled, "with %d levels", levels)
			})
		}
	}
}

func TestOtherResultsNeverHoldBack(t *testing.T) {
	t.Parallel()
	for _, down := range []error{
		errDown,
		ladder.RetryAfter(time.Minute),
		ladder.Permanent(ladder.Unavailable(errDown)),
		ladder.UnavailableFor(ladder.Permanent(errDown), time.Minute),
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{}, time.Hour, down)
			publishEvery(t, b, 100, 0)
			b.Advance(0)
			assert.Len(t, p.calls, 100, down)
			assert.Empty(t, p.holds, down)
		})
	}
}

func TestAnyOtherResultOfAProbeEndsTheHold(t *testing.T) {
	t.Parallel()
	for _, other := range []error{errDown, ladder.Permanent(errDown), ladder.RetryAfter(time.Hour)} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Hour}}, time.Hour, ladder.Unavailable(errDown))
			publishEvery(t, b, 20, 0)
			b.Advance(0)
			require.Len(t, p.calls, 5)
			p.down = other
			b.Advance(time.Second)
			assert.Len(t, p.calls, 20, other)
		})
	}
}

func TestMessageThatIsAlwaysUnavailableFails(t *testing.T) {
	t.Parallel()
	silent, withWait := ladder.Unavailable(errDown), ladder.UnavailableFor(errDown, 5*time.Second)
	tenAttempts := ladder.ExponentialBackoff{MaxAttempts: 10}
	for _, c := range []struct {
		policy   ladder.RetryPolicy
		down     error
		others   int
		interval time.Duration
		within   time.Duration
	}{
		{nil, silent, 3600, time.Second, 2 * time.Hour},
		{nil, silent, 12, 10 * time.Minute, 2 * time.Hour},
		{nil, silent, 0, 0, 25 * time.Hour},
		{nil, withWait, 1200, time.Minute, 19 * time.Hour},
		{nil, withWait, 0, 0, 33 * time.Hour},
		{tenAttempts, silent, 0, 0, 2 * time.Hour},
		{tenAttempts, withWait, 3600, time.Second, 2 * time.Hour},
		{tenAttempts, withWait, 12, 10 * time.Minute, 2 * time.Hour},
		{tenAttempts, withWait, 0, 0, 2 * time.Hour},
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{Retry: c.policy}, 0, c.down)
			b.Enqueue("work", amqp.Publishing{Body: []byte("bad")}) // without an identifier
			publishEvery(t, b, c.others, c.interval)
			b.Drain()
			failed := b.Failed("work")
			require.Len(t, failed, 1)
			assert.Equal(t, 10, failed[0].Attempt)
			assert.Equal(t, errDown.Error(), failed[0].Failure.Reason)
			assert.Equal(t, c.others, p.succeeded)
			assert.Less(t, failed[0].Failure.Last.Sub(p.start), c.within, "%+v", c)
		})
	}
}

func TestQuietQueuesOutlastAnOutageToo(t *testing.T) {
	t.Parallel()
	tenAttempts := ladder.ExponentialBackoff{MaxAttempts: 10}
	for _, c := range []struct {
		policy   ladder.RetryPolicy
		messages int
		outage   time.Duration
	}{
		{nil, 1, 23 * time.Hour},
		{&ladder.ExponentialBackoff{Initial: 100 * time.Millisecond}, 3, 3 * time.Hour},
		{tenAttempts, 1, 55 * time.Minute},
		{tenAttempts, 5, 24 * time.Hour},
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{Retry: c.policy}, c.outage, ladder.Unavailable(errDown))
			publishEvery(t, b, c.messages, 10*time.Minute)
			b.Drain()
			assert.Equal(t, c.messages, p.succeeded, "%+v", c)
			assert.Less(t, p.last, c.outage+time.Minute, "%+v", c)
		})
	}
}

// Each refusal holds back the other messages, which have the same key or none.
func TestMessageThatExceedsAQuotaIsTriedRarely(t *testing.T) {
	t.Parallel()
	for _, key := range []func(*ladder.Delivery) string{nil, func(*ladder.Delivery) string { return "api" }} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{Key: key}, 0, ladder.UnavailableFor(errDown, time.Minute))
			b.Enqueue("work", amqp.Publishing{Body: []byte("bad")})
			publishEvery(t, b, 6*60*3, 20*time.Second)
			b.Advance(6 * time.Hour)
			assert.Empty(t, b.Failed("work"))
			assert.Less(t, len(p.calls)-p.succeeded, 40)
		})
	}
}

func TestHoldEndsWithoutAMessageToProbeWith(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Hour, time.Hour}}, 90*time.Minute, ladder.Unavailable(errDown))
		publishEvery(t, b, 5, 0)
		b.Advance(6 * time.Minute)
		require.Len(t, p.holds, 2)
		b.Advance(54 * time.Minute)
		assert.Len(t, p.calls, 6, "one result is enough to hold back again")
		b.Drain()
		assert.Equal(t, 5, p.succeeded)
	})
}

func TestLateMessagesAreLoggedAgainAfterTheBacklog(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{}, 5*time.Minute, ladder.Unavailable(errDown))
		publishEvery(t, b, 100, 0)
		b.Drain()
		publish(t, b, "work", time.Second, "late")
		time.Sleep(time.Minute)
		b.Drain()
		assert.Equal(t, 1, p.logged("message is late"))
	})
}

func TestWaitWithoutAnErrorFailsTheMessage(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		calls := 0
		b.Consume(ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}}, func(context.Context, *ladder.Delivery) error {
			calls++
			return ladder.UnavailableFor(nil, time.Minute)
		})
		publishMany(t, b, "work", 2)
		b.Advance(0)
		assert.Equal(t, 2, calls, "the consumer does not hold back")
		require.Len(t, b.Failed("work"), 2)
		assert.Contains(t, b.Failed("work")[0].Failure.Reason, "a nil error, to UnavailableFor")
	})
}

func TestUnavailable(t *testing.T) {
	t.Parallel()
	require.NoError(t, ladder.Unavailable(nil))
	require.NoError(t, ladder.UnavailableFor(nil, 0))
	require.NoError(t, ladder.UnavailableFor(nil, -time.Second))
	for err, want := range map[error]time.Duration{
		ladder.Unavailable(errDown):                                          0,
		ladder.UnavailableFor(errDown, -time.Second):                         0,
		fmt.Errorf("send: %w", ladder.UnavailableFor(errDown, time.Second)):  time.Second,
		errors.Join(errDown, ladder.UnavailableFor(errDown, 1000*time.Hour)): 24 * time.Hour,
	} {
		wait, ok := ladder.AsUnavailable(err)
		assert.True(t, ok)
		assert.Equal(t, want, wait)
		require.ErrorIs(t, err, errDown)
	}
	for _, err := range []error{nil, errDown, ladder.RetryAfter(time.Second), ladder.Permanent(ladder.Unavailable(errDown))} {
		_, ok := ladder.AsUnavailable(err)
		assert.False(t, ok, err)
	}
}
