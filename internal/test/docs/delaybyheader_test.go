package docs

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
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

// The handler for x-delay in docs/reference/exchanges.md.

// docs: begin
func delayByHeader(events *ladder.Publisher) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		if d.Exchange == "events" { // the message would loop
			return ladder.Permanent(errors.New("this queue must not be bound to events"))
		}
		if len(d.Deaths) > 0 && d.Deaths[0].Queue != d.Queue {
			return ladder.Permanent(fmt.Errorf("dead-lettered by %s, so it could loop", d.Deaths[0].Queue))
		}
		message, delay := d.Publishing(), time.Duration(0)
		message.Priority, message.Expiration, message.UserId = d.Priority, d.Expiration, d.UserId
		if cc := d.Headers["CC"]; cc != nil {
			message.Headers["CC"] = cc
		}
		if header := message.Headers["x-delay"]; header != nil {
			ms, err := strconv.ParseFloat(fmt.Sprint(header), 64) // a number or a string
			if err != nil || math.IsNaN(ms) || ms > 1e12 {
				return ladder.Permanent(fmt.Errorf("invalid x-delay %v", header))
			}
			delay = time.Duration(max(ms, 0) * float64(time.Millisecond))
		}
		delete(message.Headers, "x-delay")
		err := events.PublishDelayed(ctx, d.RoutingKey, delay, message)
		if errors.Is(err, ladder.ErrInvalidMessage) || errors.Is(err, ladder.ErrInvalidDestination) ||
			errors.Is(err, ladder.ErrDelayTooLong) {
			return ladder.Permanent(err)
		}
		return err
	}
}

// docs: end

// startDelayByHeader lets the handler consume the fanout exchange "events.later".
func (s *eventsSite) startDelayByHeader(t *testing.T) {
	t.Helper()
	rabbit := fixture.ConnectionTo(s.url)
	// docs: begin
	config := ladder.ConsumerConfig{
		Connection: rabbit, Queue: "later", Concurrency: 1,
		QueueArguments: amqp.Table{"x-single-active-consumer": true},
	}
	// docs: end
	fixture.Start(t, s.ladder, config, delayByHeader(s.events))
	require.NoError(t, s.ch.QueueBind("later", "", s.exchange(t, "events.later", "fanout"), false, nil))
}

func TestDelayByHeader(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	s.startDelayByHeader(t)
	send := func(key string, header any) {
		s.publish(t, "events.later", key, amqp.Publishing{Headers: amqp.Table{"x-delay": header, "tenant": "a"}})
	}

	for delay, headers := range map[time.Duration][]any{
		0:                      {nil, 0, -5000, int64(math.MinInt64)},
		120 * time.Millisecond: {int8(120), uint8(120), int16(120), uint16(120), int32(120), uint32(120), int64(120), 120.5, "120"},
	} {
		for _, header := range headers {
			due := time.Now().Add(delay).Truncate(time.Millisecond)
			send("order.expired", header)
			d := s.ladder.ParseDelivery(fixture.Receive(t, orders))
			assert.False(t, d.NotBefore.Before(due), "%s%T", brokertest.LostOrEarly, header)
			assert.Equal(t, "order.expired", d.RoutingKey)
			assert.Equal(t, "a", d.Headers["tenant"])
			assert.NotContains(t, d.Headers, "x-delay")
		}
	}

	invalid := []any{"soon", "", "NaN", int64(math.MaxInt64), true}
	for _, header := range invalid {
		send("order.expired", header)
	}
	for _, d := range fixture.FailedMessages(t, s.ladder, s.url, "later.failed", len(invalid)) {
		assert.Contains(t, d.Failure.Reason, "invalid x-delay")
	}

	require.NoError(t, s.ch.QueueBind("later", "#", "events", false, nil))
	send("loop", 0)
	assert.Contains(t, fixture.FailedMessages(t, s.ladder, s.url, "later.failed", 1)[0].Failure.Reason, "must not be bound")
}

func TestDelayByHeaderKeepsOrRefuses(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", amqp.Table{"x-dead-letter-exchange": "events.later"})
	s.startDelayByHeader(t)
	uri, err := amqp.ParseURI(s.url)
	require.NoError(t, err)
	refused := func(cause string) {
		d := fixture.FailedMessages(t, s.ladder, s.url, "later.failed", 1)[0]
		assert.Contains(t, d.Failure.Reason, cause)
		assert.Equal(t, 1, d.Attempt)
	}

	message := amqp.Publishing{
		Headers: amqp.Table{"x-delay": 100}, ContentType: "text/plain", ContentEncoding: "identity",
		DeliveryMode: amqp.Persistent, CorrelationId: "c", ReplyTo: "r", MessageId: "m", Timestamp: time.Unix(1e9, 0),
		Type: "t", UserId: uri.Username, AppId: "shop", Body: []byte("17"),
	}
	if !wire.PriorityDelaysExpiry(brokertest.For(t).Broker.Version()) {
		message.Priority = 3
	}
	s.publish(t, "events.later", "order.expired", message)
	d := fixture.Receive(t, orders)
	got := wire.PublishingOf(&d)
	got.Headers, got.DeliveryMode = message.Headers, d.DeliveryMode
	assert.Equal(t, message, got)

	// A consumer may send a delayed message again with all its headers, but not dead-letter it.
	s.publish(t, "events.later", "order.again", amqp.Publishing{Headers: d.Headers})
	assert.Equal(t, "order.again", fixture.Receive(t, orders).RoutingKey)
	require.NoError(t, d.Reject(false))
	refused("dead-lettered by " + d.ConsumerTag)

	// A message that the handler's own queue has dead-lettered can be replayed.
	deaths := []any{wire.Death{Queue: "later", Reason: "delivery_limit", Count: 1}.Table()}
	s.publish(t, "events.later", "order.replayed", amqp.Publishing{Headers: amqp.Table{"x-death": deaths}})
	assert.Equal(t, "order.replayed", fixture.Receive(t, orders).RoutingKey)

	s.publish(t, "events.later", "order.expired", amqp.Publishing{Expiration: "3600000"})
	refused("Expiration")
	s.publish(t, "events.later", "order.expired", amqp.Publishing{Headers: amqp.Table{"CC": []any{"audit"}}})
	refused("header CC")
	s.publish(t, "events.later", "order.*", amqp.Publishing{})
	refused("routing key")
	s.publish(t, "events.later", "order.expired", amqp.Publishing{Headers: amqp.Table{"x-delay": 3600000}})
	refused("delay too long")

	other := fixture.AsUser(t, s.url, "", ".*", "")
	uri, err = amqp.ParseURI(other)
	require.NoError(t, err)
	require.NoError(t, fixture.OpenChannel(t, other).PublishWithContext(t.Context(), "events.later", "order.expired", false, false,
		amqp.Publishing{UserId: uri.Username}))
	refused("UserId")
}

func TestDelayByHeaderKeepsTheOrder(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	s.startDelayByHeader(t)
	s.startDelayByHeader(t) // a second replica
	var want []string
	for i := range 50 {
		want = append(want, fmt.Sprint("order.n", i))
		s.publish(t, "events.later", want[i], amqp.Publishing{})
	}
	s.publish(t, "events.later", "order.end", amqp.Publishing{Type: "end"})
	assert.Equal(t, want, keysUntilEnd(t, orders))
}
