// Package ownloop has the code of docs/own-loop.md. It is a module because it needs a wrapper of
// amqp091-go, which users of the library must not get.
package ownloop

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// docs: begin
func setUp(ctx context.Context, l *ladder.Ladder, ch *amqp.Channel) error {
	if err := l.Declare(ctx, ch); err != nil {
		return err
	}
	for _, queue := range []string{"billing", "billing.dead"} {
		if _, err := ch.QueueDeclare(queue, true, false, false, false, nil); err != nil {
			return err
		}
	}
	if err := l.Bind(ctx, ch, "billing", "invoice", "billing.retry"); err != nil {
		return err
	}
	return l.Bind(ctx, ch, "billing.dead", "billing.dead")
}

// docs: end

// docs: begin
var policy = ladder.FixedSteps{time.Second, time.Minute, time.Hour}

func retry(ctx context.Context, publisher *ladder.Publisher, d *ladder.Delivery, cause error) error {
	failures, _ := d.Headers["billing-failures"].(int64)
	failures++
	next := d.Publishing()
	next.Headers["billing-failures"] = failures
	if delay, again := policy.Next(int(failures), cause); again {
		return publisher.PublishDelayed(ctx, "billing.retry", delay, next)
	}
	return publisher.Publish(ctx, "billing.dead", next)
}

// docs: end

func consume(ctx context.Context, l *ladder.Ladder, publisher *ladder.Publisher, messages <-chan amqp.Delivery, bill func(*ladder.Delivery) error) error {
	// docs: begin
	for message := range messages {
		d := l.ParseDelivery(message)
		if cause := bill(d); cause != nil {
			if err := retry(ctx, publisher, d, cause); err != nil {
				return err // RabbitMQ requeues the message when the channel closes
			}
		}
		if err := message.Ack(false); err != nil {
			return err
		}
	}
	// docs: end
	return nil
}

// TestLoop begins on an empty virtual host. Both retries pass through the same level, where a copy
// of x-death would block the second one before RabbitMQ 4.
func TestLoop(t *testing.T) { //nolint:paralleltest // it changes the policy
	const wait = 150 * time.Millisecond
	defer func(shown ladder.FixedSteps) { policy = shown }(policy)
	policy = ladder.FixedSteps{wait, wait}
	url, ctx := brokertest.VHost(t), fixture.Unhurried(t)
	l := fixture.MustLadder(t, ladder.Config{Unit: wait, Levels: 2})
	ch := fixture.OpenChannel(t, url)
	require.NoError(t, setUp(ctx, l, ch))
	fixture.DeclareBound(t, ch, l, "audit", "invoice")

	messages, err := ch.Consume("billing", "loop", false, false, false, false, nil)
	require.NoError(t, err)
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	calls, ended := make(chan *ladder.Delivery, 10), make(chan error, 1)
	go func() {
		ended <- consume(ctx, l, publisher, messages, func(d *ladder.Delivery) error {
			calls <- d
			return errors.New("the bank is down")
		})
	}()

	require.NoError(t, publisher.PublishDelayed(ctx, "invoice", wait, amqp.Publishing{MessageId: "hopeless", Body: []byte("17")}))
	for _, destination := range []string{"invoice", "billing.retry", "billing.retry"} {
		d := fixture.Receive(t, calls)
		assert.Equal(t, destination, d.Destination)
		assert.Equal(t, 1, d.Attempt)
	}
	dead, err := fixture.OpenChannel(t, url).Consume("billing.dead", "", true, false, false, false, nil)
	require.NoError(t, err)
	last := fixture.Receive(t, dead)
	assert.Equal(t, "17", string(last.Body))
	assert.Equal(t, "hopeless", last.MessageId)
	assert.Equal(t, int64(3), last.Headers["billing-failures"])
	assert.Equal(t, 1, fixture.MessageCount(t, url, "audit"), "another queue of the destination gets no retries")

	require.NoError(t, ch.Cancel("loop", false))
	require.NoError(t, fixture.Receive(t, ended))
	require.NoError(t, ch.Close())
	assert.Zero(t, fixture.MessageCount(t, url, "billing"))
}
