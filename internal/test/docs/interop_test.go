package docs

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/middleware"
)

// The code and the steps of docs/interop.md, in the order in which they stand there.

func publishToNServiceBus(ctx context.Context, url string) error {
	l := ladder.NServiceBusV2()
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
	if err != nil {
		return err
	}
	message := ladder.NServiceBusMessage("Sales.RemindCustomer, Sales", "application/json", []byte(`{"Customer": 7}`))
	if err := publisher.PublishDelayed(ctx, "Sales", 42*time.Second, message); err != nil {
		return err
	}
	return publisher.Close(ctx)
}

func beAnEndpoint(ch *amqp.Channel) error {
	if err := ch.ExchangeDeclare("shop", "fanout", true, false, false, false, nil); err != nil {
		return err
	}
	return ch.QueueBind("shop", "", "shop", false, nil)
}

func consumeFromCelery(ctx context.Context, url string, handler ladder.Handler) error {
	l, err := ladder.Celery(ladder.CeleryConfig{})
	if err != nil {
		return err
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:   &ladder.Connection{URLs: []string{url}},
		Queue:        "shop",
		Destinations: []string{"shop"},
	})
	if err != nil {
		return err
	}
	return consumer.Run(ctx, middleware.AwaitDue(handler))
}

func TestInteropCode(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testwait.Limit)
	defer cancel()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // nothing is lost with it
	ch, err := conn.Channel()
	require.NoError(t, err)
	// A busy broker can need many of the 42 seconds for that.
	require.NoError(t, ladder.NServiceBusV2().Declare(ctx, ch))
	require.NoError(t, publishToNServiceBus(ctx, url))
	waiting, err := ch.QueueDeclarePassive("nsb.v2.delay-level-05", true, false, false, false, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, waiting.Messages)

	consuming, stop := context.WithCancel(ctx)
	got := make(chan *ladder.Delivery, 1)
	ended := make(chan error)
	go func() {
		ended <- consumeFromCelery(consuming, url, func(_ context.Context, d *ladder.Delivery) error {
			got <- d
			return nil
		})
	}()
	waitForConsumer(t, conn, "shop")
	require.NoError(t, beAnEndpoint(ch))
	require.NoError(t, ch.PublishWithContext(ctx, "shop", "", true, false, amqp.Publishing{Headers: amqp.Table{"task": "at once"}}))
	receive := func() *ladder.Delivery {
		select {
		case d := <-got:
			return d
		case <-ctx.Done():
			t.Fatal("it did not come")
			return nil
		}
	}
	assert.Equal(t, "at once", receive().Headers["task"])
	// A countdown of 1.7 s, as Celery sends it.
	due := time.Now().Add(1700 * time.Millisecond)
	body, err := json.Marshal([]any{[]int{7}, struct{}{}, struct{}{}})
	require.NoError(t, err)
	key := "0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.1.shop"
	require.NoError(t, ch.PublishWithContext(ctx, "celery_delayed_27", key, false, false, amqp.Publishing{
		Body: body, Headers: amqp.Table{"task": "remind", "eta": due.UTC().Format("2006-01-02T15:04:05.000000+00:00")},
	}))
	assert.Equal(t, "remind", receive().Headers["task"])
	assert.False(t, time.Now().Before(due.Truncate(time.Microsecond)), brokertest.LostOrEarly)
	stop()
	require.NoError(t, <-ended)
}

// waitForConsumer waits until a queue is there, bound and consumed: what is due before is parked.
func waitForConsumer(t *testing.T, conn *amqp.Connection, queue string) {
	t.Helper()
	require.Eventually(t, func() bool {
		ch, err := conn.Channel() // it closes when the queue is missing
		require.NoError(t, err)
		state, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		return err == nil && state.Consumers == 1
	}, 3*testwait.Limit, 20*time.Millisecond)
}
