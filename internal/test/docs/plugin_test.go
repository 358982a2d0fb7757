package docs

import (
	"encoding/json"
	"errors"
	"regexp"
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
	"github.com/rabbitladder/ladder/ops"
)

// The code of docs/plugin.md. The steps need the command, so cmd/ladder/plugin_test.go follows
// them.

func TestPublisherReplacesThePlugin(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	l, rabbit := s.ladder, fixture.ConnectionTo(s.url)
	ctx, body := testwait.Context(t), []byte("17")

	start := time.Now()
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
	d := fixture.Receive(t, orders)
	assert.GreaterOrEqual(t, time.Since(start), 2*time.Second, brokertest.LostOrEarly)
	assert.Equal(t, "order.expired", d.RoutingKey)
	assert.Equal(t, body, d.Body)
}

func TestPlainNumberDelaysNothing(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	const hour = 3600000 // as the plugin counts
	ctx := testwait.Context(t)

	require.NoError(t, s.events.PublishDelayed(ctx, "order.number", hour, amqp.Publishing{}))
	assert.Equal(t, "order.number", fixture.Receive(t, orders).RoutingKey)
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
