package integration_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// start runs a consumer and waits until it consumes. The returned function ends its context and
// returns what Run returned; it is called at the end of the test in any case.
func start(t *testing.T, l *ladder.Ladder, config ladder.ConsumerConfig, handler ladder.Handler) (stop func() error) {
	t.Helper()
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	started := routeRetries(t, l, config)
	defer started()
	return startConsumer(t, c, handler)
}

func startConsumer(t *testing.T, c *ladder.Consumer, handler ladder.Handler) (stop func() error) {
	t.Helper()
	return startAtOnce(t, handler, c)
}

// startAtOnce runs consumers, and returns when all are ready.
func startAtOnce(t *testing.T, handler ladder.Handler, consumers ...*ladder.Consumer) (stop func() error) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	results := make([]error, len(consumers))
	ended := make([]chan struct{}, len(consumers))
	for i, c := range consumers {
		ended[i] = make(chan struct{})
		go func() {
			defer close(ended[i])
			results[i] = c.Run(ctx, handler)
		}()
	}
	stop = func() error {
		cancel()
		for _, end := range ended {
			select {
			case <-end:
			case <-time.After(patience.Limit):
				assert.Fail(t, "Run did not return")
			}
		}
		return errors.Join(results...)
	}
	t.Cleanup(func() { _ = stop() })
	for i, c := range consumers {
		select {
		case <-c.Ready():
		case <-ended[i]:
			require.NoError(t, results[i])
		case <-unhurried(t).Done():
			require.Fail(t, "the consumer is not ready")
		}
	}
	return stop
}

// handled is an observer that records the events of a consumer's messages.
type handled struct {
	ladder.NopObserver
	mu     sync.Mutex
	events []ladder.HandleEvent
}

func (o *handled) Handled(_ context.Context, e ladder.HandleEvent) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.events = append(o.events, e)
}

func (o *handled) list() []ladder.HandleEvent {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.events)
}

// waitFor waits until n messages have been settled.
func (o *handled) waitFor(t *testing.T, n int) []ladder.HandleEvent {
	t.Helper()
	require.Eventually(t, func() bool { return len(o.list()) >= n }, patience.Limit, 10*time.Millisecond, "%d messages settled", n)
	return o.list()
}
