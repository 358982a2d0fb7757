package laddertest_test

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

func TestRateLimitSpreadsTheMessages(t *testing.T) {
	t.Parallel()
	for rate, interval := range map[ladder.Rate]time.Duration{
		{Messages: 20}:                          50 * time.Millisecond,
		{Messages: 100, Per: time.Minute}:       600 * time.Millisecond,
		{Messages: 1, Per: time.Hour}:           time.Hour,
		{Messages: 1, Per: 30 * 24 * time.Hour}: 30 * 24 * time.Hour,
		{Messages: math.MaxInt}:                 time.Nanosecond,
		{Per: time.Hour}:                        0,
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{RateLimit: rate}, 0, nil)
			publishEvery(t, b, 2000, 0)
			b.Drain()
			require.Len(t, p.calls, 2000)
			for i, at := range p.calls {
				require.Equal(t, time.Duration(i)*interval, at, rate)
			}
			assert.Len(t, b.Published(), 2000, "nothing goes through the ladder again")
			assert.Empty(t, p.log.String())
		})
	}
}

func TestRateLimitSavesNoTurnsUp(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 1}}, 0, nil)
		b.Advance(100 * time.Second)
		publishEvery(t, b, 3, 0)
		b.Advance(time.Second)
		assert.Equal(t, seconds(100, 101), p.calls)
	})
}

func TestRetriesAndProbesCountTowardsTheRate(t *testing.T) {
	t.Parallel()
	for _, down := range []error{errDown, ladder.RetryAfter(0), ladder.Unavailable(errDown)} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 1, Per: time.Minute}}, 8*time.Minute, down)
			publishEvery(t, b, 2, 0)
			b.Drain()
			assert.Equal(t, seconds(0, 60, 120, 180, 240, 300, 360, 420, 480, 540), p.calls, down)
		})
	}
}

func TestWaitingForATurnIsNotPartOfHandlerTimeout(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var left []time.Duration
		b.Consume(ladder.ConsumerConfig{
			Queue: "work", Destinations: []string{"work"}, RateLimit: ladder.Rate{Messages: 1, Per: time.Hour}, HandlerTimeout: time.Second,
		}, func(ctx context.Context, _ *ladder.Delivery) error {
			deadline, _ := ctx.Deadline()
			left = append(left, time.Until(deadline))
			return nil
		})
		publishEvery(t, b, 2, 0)
		b.Drain()
		assert.Equal(t, seconds(1, 1), left)
	})
}

func TestRateLimitOfOneQueueDelaysNoOther(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		consumeWith(b, ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 1, Per: time.Hour}}, 0, nil)
		other := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "other", Destinations: []string{"work"}}, other.handle)
		publishEvery(t, b, 3, time.Second)
		b.Drain()
		assert.Equal(t, seconds(0, 1, 2), other.instants())
	})
}
