package await_test

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/await"
)

var backoff = await.Backoff{Initial: time.Second, Max: 5 * time.Second}

func TestBackoffDoublesUpToMax(t *testing.T) {
	t.Parallel()
	var delay time.Duration
	for _, seconds := range []time.Duration{1, 2, 4, 5, 5} {
		delay = backoff.Next(delay)
		assert.Equal(t, seconds*time.Second, delay)
	}
}

func TestBackoffJitterFillsTheDelay(t *testing.T) {
	t.Parallel()
	assert.Zero(t, backoff.Jittered(0))
	for failures, limit := range map[int]time.Duration{1: time.Second, 3: 4 * time.Second, math.MaxInt: 5 * time.Second} {
		shortest, longest := limit, time.Duration(0)
		for range 1000 {
			delay := backoff.Jittered(failures)
			shortest, longest = min(shortest, delay), max(longest, delay)
		}
		assert.Less(t, shortest, limit/10)
		assert.Greater(t, longest, limit-limit/10)
		assert.Less(t, longest, limit)
	}
}

func TestBackoffWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		assert.False(t, backoff.Wait(ended, 0))
		assert.False(t, backoff.Wait(ended, 9))
		assert.True(t, backoff.Wait(t.Context(), 0))
		assert.Zero(t, time.Since(start))
		assert.True(t, backoff.Wait(t.Context(), 9))
		assert.Positive(t, time.Since(start))
	})
}
