package integration_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// TestHandlerPassesAMessageOn has a message from another user, with properties that Publish refuses.
// The handler passes it on at the first attempt and at the second.
func TestHandlerPassesAMessageOn(t *testing.T) {
	t.Parallel()
	l, url, arrived := declared(t)
	p := newPublisher(t, l, ladder.PublisherConfig{Connection: connectionTo(url)})
	config := ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "inbox", Retry: ladder.FixedSteps{30 * time.Millisecond}}
	published := make(chan error, 2)
	start(t, l, config, func(ctx context.Context, d *ladder.Delivery) error {
		published <- p.Publish(ctx, "work", d.Publishing())
		return errTest
	})
	ch := openChannel(t, asUser(t, url, ".*", ".*", ".*"))
	require.NoError(t, ch.PublishWithContext(patience.Context(t), "", "inbox", false, false, amqp.Publishing{
		MessageId: "42", UserId: "user-" + vhostOf(t, url), Expiration: "3600000", Priority: 5,
		Headers: amqp.Table{"CC": []any{"audit"}, "tenant": "acme"}, Body: []byte("order"),
	}))
	require.NoError(t, receive(t, published))
	require.NoError(t, receive(t, published))
	require.Eventually(t, func() bool { return len(arrived.list()) == 2 }, patience.Limit, time.Millisecond, brokertest.LostOrEarly)
	for _, d := range arrived.list() {
		assert.Equal(t, l.DeliveryExchange(), d.Exchange, "it has waited in no level")
		assert.Equal(t, "work", d.Destination)
		assert.Equal(t, "42", d.MessageId)
		assert.Equal(t, "order", string(d.Body))
		assert.Equal(t, "acme", d.Headers["tenant"])
		assert.Equal(t, 1, d.Attempt)
		assert.Nil(t, d.Failure)
	}
}
