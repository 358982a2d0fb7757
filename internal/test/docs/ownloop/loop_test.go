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
	"github.com/rabbitladder/ladder/internal/wire"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func bind(ctx context.Context, l *ladder.Ladder, publisher *ladder.Publisher, ch *amqp.Channel) error {
	// docs: begin
	if err := publisher.Ping(ctx); err != nil { // declares the ladder
		return err
	}
	if err := l.Bind(ctx, ch, "billing", "invoice"); err != nil { // the queue, then the destination
		return err
	}
	// docs: end
	return nil
}

// docs: begin
func bindRetries(ctx context.Context, l *ladder.Ladder, ch *amqp.Channel) error {
	if _, err := ch.QueueDeclare("billing.dead", true, false, false, false, nil); err != nil {
		return err
	}
	return errors.Join(l.Bind(ctx, ch, "billing", "billing.retry"), l.Bind(ctx, ch, "billing.dead", "billing.give-up"))
}

var policy = ladder.FixedSteps{time.Second, time.Minute, time.Hour} // three retries

func retry(ctx context.Context, publisher *ladder.Publisher, d *ladder.Delivery, cause error) error {
	next := d.Publishing() // its Headers are never nil
	next.Priority = d.Priority
	failures, _ := d.Headers["billing-failures"].(int32)
	if delay, again := policy.Next(int(failures)+1, cause); again {
		next.Headers["billing-failures"] = failures + 1
		return send(ctx, publisher, "billing.retry", delay, next)
	}
	delete(next.Headers, "billing-failures")
	next.Headers["billing-error"] = cause.Error()
	return send(ctx, publisher, "billing.give-up", 0, next)
}

func send(ctx context.Context, publisher *ladder.Publisher, to string, delay time.Duration, msg amqp.Publishing) error {
	err := publisher.PublishDelayed(ctx, to, delay, msg)
	if errors.Is(err, ladder.ErrInvalidMessage) && msg.Priority > 0 {
		msg.Priority = 0 // on RabbitMQ 4.0 to 4.2, the publisher refuses a priority
		return publisher.PublishDelayed(ctx, to, delay, msg)
	}
	return err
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
	_, err := ch.QueueDeclare("billing", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	publisher := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, bind(ctx, l, publisher, ch))
	require.NoError(t, bindRetries(ctx, l, ch))
	fixture.DeclareBound(t, ch, l, "audit", "invoice")

	messages, err := ch.Consume("billing", "loop", false, false, false, false, nil)
	require.NoError(t, err)
	calls, ended := make(chan *ladder.Delivery, 10), make(chan error, 1)
	go func() {
		ended <- consume(ctx, l, publisher, messages, func(d *ladder.Delivery) error {
			calls <- d
			return errors.New("the bank is down")
		})
	}()

	var priority uint8
	if !wire.PriorityDelaysExpiry(brokertest.For(t).Broker.Version()) {
		priority = 7
	}
	require.NoError(t, publisher.PublishDelayed(ctx, "invoice", wait, amqp.Publishing{Priority: priority, MessageId: "hopeless", Body: []byte("17")}))
	for _, destination := range []string{"invoice", "billing.retry", "billing.retry"} {
		d := fixture.Receive(t, calls)
		assert.Equal(t, destination, d.Destination)
		assert.Equal(t, 1, d.Attempt)
		assert.Equal(t, priority, d.Priority)
	}
	dead, err := fixture.OpenChannel(t, url).Consume("billing.dead", "", true, false, false, false, nil)
	require.NoError(t, err)
	last := fixture.Receive(t, dead)
	assert.Equal(t, "17", string(last.Body))
	assert.Equal(t, "hopeless", last.MessageId)
	assert.Equal(t, "the bank is down", last.Headers["billing-error"])
	assert.NotContains(t, last.Headers, "billing-failures", "a replay would get no retries")
	assert.Equal(t, 1, fixture.MessageCount(t, url, "audit"), "another queue of the destination gets no retries")

	require.NoError(t, ch.Cancel("loop", false))
	require.NoError(t, fixture.Receive(t, ended))
	require.NoError(t, ch.Close())
	assert.Empty(t, calls)
	assert.Zero(t, fixture.MessageCount(t, url, "billing"))
}

// Another client can send a priority that the publisher refuses on RabbitMQ 4.0 to 4.2. The loop
// must still retry such a message, and give up on it.
func TestLoopPassesOnAMessageWithAPriority(t *testing.T) {
	t.Parallel()
	url, ctx := brokertest.VHost(t), fixture.Unhurried(t)
	l := fixture.MustLadder(t, ladder.Config{Levels: 2})
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare("billing", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, bindRetries(ctx, l, ch))
	messages, err := ch.Consume("billing", "", false, false, false, false, nil)
	require.NoError(t, err)
	dead, err := ch.Consume("billing.dead", "", true, false, false, false, nil)
	require.NoError(t, err)

	const priority = 7
	want := uint8(priority)
	if wire.PriorityDelaysExpiry(brokertest.For(t).Broker.Version()) {
		want = 0
	}
	failOnce := func(failures int) {
		message := amqp.Publishing{Priority: priority, Headers: amqp.Table{"billing-failures": failures}}
		require.NoError(t, ch.PublishWithContext(ctx, "", "billing", false, false, message))
		one := make(chan amqp.Delivery, 1)
		one <- fixture.Receive(t, messages)
		close(one)
		require.NoError(t, consume(ctx, l, publisher, one, func(*ladder.Delivery) error { return fixture.ErrTest }))
	}

	failOnce(0)
	retried := fixture.Receive(t, messages)
	assert.Equal(t, want, retried.Priority)
	assert.Equal(t, int32(1), retried.Headers["billing-failures"])

	failOnce(len(policy))
	last := fixture.Receive(t, dead)
	assert.Equal(t, want, last.Priority)
	assert.Equal(t, fixture.ErrTest.Error(), last.Headers["billing-error"])
}
