package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

var (
	internals    = inside.Of(new(ladder.Ladder))
	awaitHolding = internals.AwaitHolding
)

// holdingPublisher returns a publisher that uses holding queues. Call brokertest.UseHolding first.
func holdingPublisher(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) *ladder.Publisher {
	tb.Helper()
	p, ctx := connecting(tb, l, config), unhurried(tb)
	// A stand-in can miss the first echo, which is then early.
	for err := awaitHolding(ctx, p); err != nil; err = awaitHolding(ctx, p) {
		require.NoError(tb, ctx.Err(), "the publisher uses the levels: %v", err)
		time.Sleep(20 * time.Millisecond)
	}
	return p
}
