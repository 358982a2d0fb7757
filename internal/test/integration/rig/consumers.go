package rig

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// Start runs a consumer and waits until it consumes. The returned function ends its context and
// returns what Run returned; it is called at the end of the test in any case.
func Start(t *testing.T, l *ladder.Ladder, config ladder.ConsumerConfig, handler ladder.Handler) (stop func() error) {
	t.Helper()
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	started := RouteRetries(t, l, config)
	defer started()
	return StartConsumer(t, c, handler)
}

// StartConsumer is like Start, for a consumer that the test has created.
func StartConsumer(t *testing.T, c *ladder.Consumer, handler ladder.Handler) (stop func() error) {
	t.Helper()
	return StartAtOnce(t, handler, c)
}

// StartAtOnce runs consumers, and returns when all are ready.
func StartAtOnce(t *testing.T, handler ladder.Handler, consumers ...*ladder.Consumer) (stop func() error) {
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
		case <-Unhurried(t).Done():
			require.Fail(t, "the consumer is not ready")
		}
	}
	return stop
}
