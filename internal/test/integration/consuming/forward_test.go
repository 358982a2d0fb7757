package consuming_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestHandlerPassesAMessageOn has a message from another user, with properties that Publish refuses.
// The handler passes it on at the first attempt and at the second.
func TestHandlerPassesAMessageOn(t *testing.T) {
	t.Parallel()
	l, url, arrived := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	config := ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "inbox", Retry: ladder.FixedSteps{30 * time.Millisecond}}
	published := make(chan error, 2)
	fixture.Start(t, l, config, func(ctx context.Context, d *ladder.Delivery) error {
		published <- p.Publish(ctx, "work", d.Publishing())
		return fixture.ErrTest
	})
	ch := fixture.OpenChannel(t, fixture.AsUser(t, url, ".*", ".*", ".*"))
	require.NoError(t, ch.PublishWithContext(testwait.Context(t), "", "inbox", false, false, amqp.Publishing{
		MessageId: "42", UserId: "user-" + fixture.VHostOf(t, url), Expiration: "3600000", Priority: 5,
		Headers: amqp.Table{"CC": []any{"audit"}, "tenant": "acme"}, Body: []byte("order"),
	}))
	require.NoError(t, fixture.Receive(t, published))
	require.NoError(t, fixture.Receive(t, published))
	require.Eventually(t, func() bool { return len(arrived.List()) == 2 }, testwait.Limit, time.Millisecond, brokertest.LostOrEarly)
	for _, d := range arrived.List() {
		assert.Equal(t, l.DeliveryExchange(), d.Exchange, "it has waited in no level")
		assert.Equal(t, "work", d.Destination)
		assert.Equal(t, "42", d.MessageId)
		assert.Equal(t, "order", string(d.Body))
		assert.Equal(t, "acme", d.Headers["tenant"])
		assert.Equal(t, 1, d.Attempt)
		assert.Nil(t, d.Failure)
	}
}
