// Package testwait bounds how long a test waits for an event that must happen.
package testwait

import (
	"context"
	"testing"
	"time"
)

// Limit is how long a test waits for an expected event. It is long enough for a loaded machine,
// because only a failing test waits that long.
const Limit = time.Minute

// Context returns a context that ends after Limit, or when the test ends.
func Context(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), Limit)
	tb.Cleanup(cancel)
	return ctx
}

// Poll calls holds until it returns true, and returns false if it has not within the limit. It
// runs in the caller's goroutine, so holds can use require.
//
// Use it for conditions that cost the broker work, such as an inspection. It sleeps twice as long
// as a call takes, and longer the longer it has waited: more calls do not make the broker renew
// its statistics sooner.
func Poll(limit time.Duration, holds func() bool) bool {
	first := time.Now()
	for began := first; !holds(); began = time.Now() {
		if began.Sub(first) > limit {
			return false
		}
		time.Sleep(min(max(50*time.Millisecond, 2*time.Since(began), time.Since(first)/2), 2*time.Second))
	}
	return true
}
