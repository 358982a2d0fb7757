package integration_test

import (
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func openLevelPublisher(l *ladder.Ladder, config ladder.PublisherConfig) (*ladder.Publisher, error) {
	return ladder.NewPublisher(internals.WithoutHolding(l), config)
}

// mayHold reports whether a ladder tries holding queues on a connection.
func mayHold(tb testing.TB, l *ladder.Ladder, c *ladder.Connection) bool {
	tb.Helper()
	return len(l.HoldingQueues()) > 0 && len(c.URLs) > 0 && brokertest.UsesHolding(tb, c.URLs[len(c.URLs)-1])
}

// holdingExchanges declares the holding queues if the virtual host uses them, and returns the names
// of their exchanges. A topic permission needs an existing exchange.
func holdingExchanges(tb testing.TB, l *ladder.Ladder, url string) []string {
	tb.Helper()
	if !brokertest.UsesHolding(tb, url) {
		return nil
	}
	declaring(tb, url, func(ch *amqp.Channel) error { return l.DeclareHolding(unhurried(tb), ch) })
	return l.HoldingQueues()
}

// awaitRoute waits until a publisher uses holding queues, if its virtual host, ladder and user
// allow them. Most tests would otherwise end before the echo, and test only the levels.
func awaitRoute(tb testing.TB, p *ladder.Publisher, l *ladder.Ladder, config ladder.PublisherConfig) {
	tb.Helper()
	if !mayHold(tb, l, config.Connection) {
		return
	}
	ctx := unhurried(tb)
	for err := awaitHolding(ctx, p); err != nil; err = awaitHolding(ctx, p) {
		if errors.Is(err, ladder.ErrAccessRefused) || config.Passive && errors.Is(err, ladder.ErrTopologyMissing) {
			return
		}
		require.NoError(tb, ctx.Err(), "the publisher uses the levels: %v", err)
		time.Sleep(20 * time.Millisecond)
	}
}

// routeRetries does the same for a consumer that is about to start. It opens a publisher whose
// result the consumer shares. Call the returned function when the consumer is ready.
func routeRetries(t *testing.T, l *ladder.Ladder, config ladder.ConsumerConfig) (started func()) {
	t.Helper()
	if !mayHold(t, l, config.Connection) {
		return func() {}
	}
	p := newPublisher(t, l, ladder.PublisherConfig{Connection: config.Connection, Passive: config.Passive})
	return func() { closePublisher(t, p) }
}
