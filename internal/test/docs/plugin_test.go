package docs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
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

// The code of docs/plugin.md.

func TestPluginBeforeAndAfter(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	l, rabbit, ch, ctx, body := s.ladder, fixture.ConnectionTo(s.url), s.ch, testwait.Context(t), []byte("17")

	// docs: begin
	err := ch.PublishWithContext(ctx, "events", "order.expired", false, false,
		amqp.Publishing{Headers: amqp.Table{"x-delay": 2000}, Body: body})
	// docs: end
	require.NoError(t, err)
	before, start := fixture.Receive(t, orders), time.Now()

	require.NoError(t, func() error {
		// docs: begin
		events, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit, Exchange: "events"})
		if err != nil {
			return err
		}
		err = events.PublishDelayed(ctx, "order.expired", 2*time.Second, amqp.Publishing{Body: body})
		// docs: end
		return errors.Join(err, events.Close(ctx))
	}())
	after := fixture.Receive(t, orders)
	assert.GreaterOrEqual(t, time.Since(start), 2*time.Second, brokertest.LostOrEarly)
	assert.Equal(t, before.RoutingKey, after.RoutingKey)
	assert.Equal(t, before.Body, after.Body)
}

func TestPolicyKeepsUnroutableMessages(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders, unrouted := s.subscribe(t, "events", "order.*", nil), s.subscribe(t, s.exchange(t, "unrouted", "fanout"), "", nil)
	s.delay(t, "dropped", amqp.Publishing{})
	s.delay(t, "order.first", amqp.Publishing{})
	fixture.Receive(t, orders)

	command := regexp.MustCompile(`set_policy --apply-to (\w+) (\w+) '(.+)' '(.+)'`).FindStringSubmatch(read(t, "docs/plugin.md"))
	require.NotNil(t, command)
	policy := brokertest.Policy{ApplyTo: command[1], Pattern: command[3]}
	require.NoError(t, json.Unmarshal([]byte(command[4]), &policy.Definition))
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(testwait.Context(t), fixture.VHostOf(t, s.url), command[2], policy))

	s.delay(t, "order.second", amqp.Publishing{})
	s.delay(t, "kept", amqp.Publishing{})
	assert.Equal(t, "kept", fixture.Receive(t, unrouted).RoutingKey)
	assert.Zero(t, fixture.MessagesIn(t, s.ch, s.ladder.ParkingQueue()))
}

// docs: begin
func delayByHeader(events *ladder.Publisher) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		if d.Exchange == "events" { // the message would loop
			return ladder.Permanent(errors.New("this queue must not be bound to events"))
		}
		message, delay := d.Publishing(), time.Duration(0)
		if header := message.Headers["x-delay"]; header != nil {
			ms, err := strconv.ParseFloat(fmt.Sprint(header), 64) // a number or a string
			if err != nil || math.IsNaN(ms) || ms > 1e12 {
				return ladder.Permanent(fmt.Errorf("invalid x-delay %v", header))
			}
			delay = time.Duration(max(ms, 0) * float64(time.Millisecond))
		}
		delete(message.Headers, "x-delay")
		return events.PublishDelayed(ctx, d.RoutingKey, delay, message)
	}
}

// docs: end

func TestDelayByHeader(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(s.url), Queue: "later"}, delayByHeader(s.events))
	require.NoError(t, s.ch.QueueBind("later", "", s.exchange(t, "events.later", "fanout"), false, nil))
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
