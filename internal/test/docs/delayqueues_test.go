package docs

import (
	"context"
	"errors"
	"fmt"
	"strconv"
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

// The code, the steps and the traps of docs/delay-queues.md.

// later is the function that the page replaces.
func later(ch *amqp.Channel, exchange, key string, delay time.Duration, msg amqp.Publishing) error {
	queue := fmt.Sprintf("delay.%s.%s", key, delay)
	_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{
		"x-message-ttl": delay.Milliseconds(), "x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key,
	})
	if err != nil {
		return err
	}
	return ch.Publish("", queue, false, false, msg)
}

type sendFunc func(delay time.Duration, msg amqp.Publishing) error

func switchToLadder(ctx context.Context, t *testing.T, s *eventsSite) (sendFunc, error) {
	t.Helper()
	l, ch, rabbit := s.ladder, s.ch, fixture.ConnectionTo(s.url)
	events, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit, Exchange: "events"})
	if err != nil {
		return nil, err
	}
	queues, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	t.Cleanup(func() {
		assert.NoError(t, errors.Join(events.Close(context.WithoutCancel(ctx)), queues.Close(context.WithoutCancel(ctx))))
	})
	return func(delay time.Duration, msg amqp.Publishing) error {
		// docs: begin
		// was: later(ch, "events", "order.expired", delay, msg)
		if err := events.PublishDelayed(ctx, "order.expired", delay, msg); err != nil {
			return err
		}
		// was: later(ch, "", "billing", delay, msg)
		return queues.PublishDelayed(ctx, "billing", delay, msg)
		// docs: end
	}, errors.Join(err, events.Ping(ctx), l.Bind(ctx, ch, "billing", "billing"))
}

func TestLeaveDelayQueuesUnderTraffic(t *testing.T) {
	t.Parallel()
	s := &eventsSite{url: brokertest.VHost(t), ladder: fixture.MustLadder(t, ladder.Config{Unit: eventsUnit, Levels: 4})}
	s.ch = fixture.OpenChannel(t, s.url)
	ctx, oldChannel := fixture.Unhurried(t), fixture.OpenChannel(t, s.url)
	orders := s.subscribe(t, s.exchange(t, "events", "topic"), "order.*", nil)
	_, err := s.ch.QueueDeclare("billing", true, false, false, false, nil)
	require.NoError(t, err)
	billing, err := s.ch.Consume("billing", "", true, false, false, false, nil)
	require.NoError(t, err)

	delays := []time.Duration{200 * time.Millisecond, time.Second, 2 * time.Second}
	var sent []string
	// sendUntil sends a message to both queues every 50 ms, and each delay at least once.
	sendUntil := func(send sendFunc, done func() bool) {
		for i := 0; i < len(delays) || !done(); i++ {
			require.NoError(t, ctx.Err())
			id := strconv.Itoa(len(sent))
			require.NoError(t, send(delays[i%len(delays)], amqp.Publishing{MessageId: id, Headers: amqp.Table{"retries": int32(2)}}))
			sent = append(sent, id)
			time.Sleep(50 * time.Millisecond)
		}
	}
	oldWay := func(delay time.Duration, msg amqp.Publishing) error {
		return errors.Join(later(oldChannel, "events", "order.expired", delay, msg), later(oldChannel, "", "billing", delay, msg))
	}
	var newWay sendFunc
	prepared := make(chan error, 1)
	go func() {
		var err error
		newWay, err = switchToLadder(ctx, t, s)
		prepared <- err
	}()
	sendUntil(oldWay, func() bool { return len(prepared) > 0 })
	require.NoError(t, <-prepared)
	sendUntil(oldWay, func() bool { return fixture.MessagesIn(t, oldChannel, "delay.billing.2s") > 0 })

	switched := time.Now()
	sendUntil(newWay, func() bool { return time.Since(switched) > delays[2] })
	for _, delay := range delays {
		for _, key := range []string{"order.expired", "billing"} {
			queue := fmt.Sprintf("delay.%s.%s", key, delay)
			sendUntil(newWay, func() bool { return fixture.MessagesIn(t, oldChannel, queue) == 0 })
			_, err := oldChannel.QueueDelete(queue, false, false, false)
			require.NoError(t, err)
		}
	}
	for _, deliveries := range []<-chan amqp.Delivery{orders, billing} {
		var got []string
		for range sent {
			d := fixture.Receive(t, deliveries)
			require.Equal(t, int32(2), d.Headers["retries"])
			got = append(got, d.MessageId)
		}
		assert.ElementsMatch(t, sent, got, brokertest.LostOrEarly)
	}
}

func TestADelayChangesSomeHeaders(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	msg := amqp.Publishing{Headers: amqp.Table{"retries": 2, "x-delivery-count": 7}}
	s.publish(t, "events", "order.expired", msg)
	assert.Equal(t, int32(2), fixture.Receive(t, orders).Headers["retries"])
	s.delay(t, "order.expired", msg)
	headers := fixture.Receive(t, orders).Headers
	assert.Equal(t, int64(2), headers["retries"])
	assert.NotContains(t, headers, "x-delivery-count")
}

func TestExpirationCutsARouteShort(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, ladder.Config{Unit: time.Hour, Levels: 1}), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "billing", "billing")
	route, err := l.Route(time.Hour, "billing")
	require.NoError(t, err)
	require.NoError(t, ch.PublishWithContext(testwait.Context(t), route.Exchange, route.Key, false, false, amqp.Publishing{Expiration: "10"}))
	fixture.WaitForCount(t, url, "billing", 1)
}
