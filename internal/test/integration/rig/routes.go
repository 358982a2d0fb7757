package rig

import (
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// Internals is the door to the unexported code of package ladder.
var Internals = inside.Of(new(ladder.Ladder))

// mayHold reports whether a ladder tries holding queues on a connection.
func mayHold(tb testing.TB, l *ladder.Ladder, c *ladder.Connection) bool {
	tb.Helper()
	return len(l.HoldingQueues()) > 0 && len(c.URLs) > 0 && brokertest.UsesHolding(tb, c.URLs[len(c.URLs)-1])
}

// HoldingExchanges declares the holding queues if the virtual host uses them, and returns the names
// of their exchanges. A topic permission needs an existing exchange.
func HoldingExchanges(tb testing.TB, l *ladder.Ladder, url string) []string {
	tb.Helper()
	if !brokertest.UsesHolding(tb, url) {
		return nil
	}
	Declaring(tb, url, func(ch *amqp.Channel) error { return l.DeclareHolding(Unhurried(tb), ch) })
	return l.HoldingQueues()
}

// awaitRoute waits until a publisher uses holding queues, if its virtual host, ladder and user
// allow them. Most tests would otherwise end before the echo, and test only the levels.
func awaitRoute(tb testing.TB, p *ladder.Publisher, l *ladder.Ladder, config ladder.PublisherConfig) {
	tb.Helper()
	if !mayHold(tb, l, config.Connection) {
		return
	}
	ctx := Unhurried(tb)
	for err := Internals.AwaitHolding(ctx, p); err != nil; err = Internals.AwaitHolding(ctx, p) {
		if errors.Is(err, ladder.ErrAccessRefused) || config.Passive && errors.Is(err, ladder.ErrTopologyMissing) {
			return
		}
		require.NoError(tb, ctx.Err(), "the publisher uses the levels: %v", err)
		time.Sleep(20 * time.Millisecond)
	}
}

// RouteRetries is like awaitRoute, for a consumer that is about to start. It opens a publisher
// whose result the consumer shares. Call the returned function when the consumer is ready.
func RouteRetries(t *testing.T, l *ladder.Ladder, config ladder.ConsumerConfig) (started func()) {
	t.Helper()
	if !mayHold(t, l, config.Connection) {
		return func() {}
	}
	p := NewPublisher(t, l, ladder.PublisherConfig{Connection: config.Connection, Passive: config.Passive})
	return func() { ClosePublisher(t, p) }
}
