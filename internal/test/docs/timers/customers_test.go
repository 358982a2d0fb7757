package timers

import (
	"context"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// The code with which docs/outages.md names a message's customer.

func publishEvent(ctx context.Context, publisher *ladder.Publisher, customer string, event []byte) error {
	// docs: begin
	err := publisher.Publish(ctx, "webhook", amqp.Publishing{Headers: amqp.Table{"customer": customer}, Body: event})
	// docs: end
	return err
}

func storeEvent(ctx context.Context, timers *timer.Timers, tx timer.DB, customer string, event []byte) error {
	_, err := timers.Schedule(ctx, tx, timer.Timer{
		Destination: "webhook", Headers: map[string]string{"customer": customer}, Body: event,
	})
	return err
}

func TestEachEventArrivesWithItsCustomer(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		arrived := map[string]int{}
		config := ladder.ConsumerConfig{Queue: "hooks", Destinations: []string{"webhook"}}
		config.Key = func(d *ladder.Delivery) string { return fmt.Sprint(d.Headers["customer"]) }
		b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
			arrived[config.Key(d)]++
			return nil
		})
		for range 30 {
			require.NoError(t, publishEvent(t.Context(), b.Publisher(), "ann", []byte("paid")))
			require.NoError(t, storeEvent(t.Context(), timers, nil, "bob", []byte("paid")))
		}
		b.Drain()
		assert.Equal(t, map[string]int{"ann": 30, "bob": 30}, arrived)
	})
}
