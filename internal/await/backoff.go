package await

import (
	"context"
	"math/rand/v2"
	"time"
)

// A Backoff is a delay that doubles after each failure, from Initial up to Max.
type Backoff struct{ Initial, Max time.Duration }

// Next returns the delay that follows the previous one. Pass 0 to get the first delay.
func (b Backoff) Next(previous time.Duration) time.Duration {
	return min(max(2*previous, b.Initial), b.Max)
}

// Jittered returns a random time between 0 and the delay for this many consecutive failures, so
// that clients which failed together do not retry together. It returns 0 if nothing has failed.
func (b Backoff) Jittered(failures int) time.Duration {
	var delay time.Duration
	for ; failures > 0 && delay < b.Max; failures-- {
		delay = b.Next(delay)
	}
	return rand.N(max(delay, 1))
}

// Wait sleeps for the Jittered delay. It returns false if ctx has ended.
func (b Backoff) Wait(ctx context.Context, failures int) bool {
	if failures != 0 && Sleep(ctx, b.Jittered(failures)) != nil {
		return false
	}
	return ctx.Err() == nil
}
