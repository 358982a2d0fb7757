// Package patience bounds how long a test waits for an event that must happen.
package patience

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
