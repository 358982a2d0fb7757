package rig

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// NewPublisher returns a connected publisher that is closed with the test. It uses holding queues
// where it can.
func NewPublisher(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) *ladder.Publisher {
	tb.Helper()
	p := Connecting(tb, l, config)
	require.NoError(tb, p.Ping(Unhurried(tb)))
	awaitRoute(tb, p, l, config)
	return p
}

// Connecting is like NewPublisher, but does not wait for the connection.
func Connecting(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) *ladder.Publisher {
	tb.Helper()
	p, err := ladder.NewPublisher(l, config)
	require.NoError(tb, err)
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience.Limit)
		defer cancel()
		assert.NoError(tb, p.Close(ctx))
	})
	return p
}

// ClosePublisher closes a publisher as part of a test.
func ClosePublisher(t *testing.T, p *ladder.Publisher) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience.Limit)
	defer cancel()
	require.NoError(t, p.Close(ctx))
}

// HoldingPublisher returns a publisher that uses holding queues. Call brokertest.UseHolding first.
func HoldingPublisher(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) *ladder.Publisher {
	tb.Helper()
	p, ctx := Connecting(tb, l, config), Unhurried(tb)
	// A stand-in can miss the first echo, which is then early.
	for err := Internals.AwaitHolding(ctx, p); err != nil; err = Internals.AwaitHolding(ctx, p) {
		require.NoError(tb, ctx.Err(), "the publisher uses the levels: %v", err)
		time.Sleep(20 * time.Millisecond)
	}
	return p
}
