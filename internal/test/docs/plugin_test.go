package docs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops"
)

// The code of docs/plugin.md, and the handler for x-delay in docs/reference/exchanges.md. The steps
// need the command, so cmd/ladder/plugin_test.go follows them.

func TestPluginBeforeAndAfter(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	const queue = "orders"
	_, err := s.ch.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	for _, exchange := range []string{s.exchange(t, "delayed", "topic"), "events"} {
		require.NoError(t, s.ch.QueueBind(queue, "order.*", exchange, false, nil))
	}
	orders, err := s.ch.Consume(queue, "", true, false, false, false, nil)
	require.NoError(t, err)
	l, rabbit, ch, ctx, body := s.ladder, fixture.ConnectionTo(s.url), s.ch, testwait.Context(t), []byte("17")

	require.NoError(t, func() error {
		// docs: begin
		err := ch.PublishWithContext(ctx, "delayed", "order.expired", false, false,
			amqp.Publishing{Headers: amqp.Table{"x-delay": 2000}, Body: body})
		// docs: end
		return err
	}())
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

func TestShortDelayBecomesASecond(t *testing.T) {
	t.Parallel()
	l := fixture.MustLadder(t, ladder.Config{})
	short, err := l.Route(100*time.Millisecond, "work")
	require.NoError(t, err)
	second, err := l.Route(time.Second, "work")
	require.NoError(t, err)
	assert.Equal(t, second.Key, short.Key)
}

// parkUnroutable follows the manual's recipe for messages that match no binding.
func (s *eventsSite) parkUnroutable(t *testing.T) {
	t.Helper()
	manual := strings.ReplaceAll(read(t, "docs/plugin.md"), "\n", " ")
	objects := regexp.MustCompile("durable (\\w+) exchange `(\\w+)`. Bind the queue `(.+?)` to it with the key `(.+?)`").FindStringSubmatch(manual)
	require.NotNil(t, objects)
	require.Equal(t, fixture.MustLadder(t, ladder.Config{}).ParkingQueue(), objects[3])
	alternate := s.exchange(t, objects[2], objects[1])
	require.NoError(t, s.ch.QueueBind(s.ladder.ParkingQueue(), objects[4], alternate, false, nil))

	command := regexp.MustCompile(`set_policy -p VHOST --apply-to (\w+) (\w+) '(.+?)' '(.+?)'`).FindStringSubmatch(manual)
	require.NotNil(t, command)
	policy := brokertest.Policy{ApplyTo: command[1], Pattern: command[3]}
	require.NoError(t, json.Unmarshal([]byte(command[4]), &policy.Definition))
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(testwait.Context(t), fixture.VHostOf(t, s.url), command[2], policy))
}

func TestPolicyParksUnroutableMessages(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	s.delay(t, "user.dropped", amqp.Publishing{})
	s.delay(t, "order.first", amqp.Publishing{})
	fixture.Receive(t, orders)

	s.parkUnroutable(t)
	s.requireNothingToReport(t)
	returns := s.ch.NotifyReturn(make(chan amqp.Return, 1))
	require.NoError(t, s.ch.PublishWithContext(t.Context(), "events", "user.direct", true, false, amqp.Publishing{}))
	assert.Equal(t, "user.direct", fixture.Receive(t, returns).RoutingKey)

	s.delay(t, "order.second", amqp.Publishing{})
	s.delay(t, "user.kept", amqp.Publishing{})
	assert.Equal(t, "order.second", fixture.Receive(t, orders).RoutingKey)
	fixture.WaitForCount(t, s.url, s.ladder.ParkingQueue(), 1)

	users := s.subscribe(t, "events", "user.*", nil)
	o, err := ops.New(ops.Config{Ladder: s.ladder, Connection: fixture.Patient(s.url), ManagementURL: brokertest.For(t).Broker.ManagementURL()})
	require.NoError(t, err)
	defer o.Close()
	result, err := o.ReplayParked(fixture.Unhurried(t), nil, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, result.Done)
	assert.Equal(t, "user.kept", fixture.Receive(t, users).RoutingKey)
}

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
