package docs

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The recipes of docs/reference/exchanges.md for subscribers that come and go.

// docs: begin
func forward(ch *amqp.Channel, from, to string) error {
	queue := from + ".forward"
	_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{
		"x-queue-type":           "quorum",
		"x-message-ttl":          0,
		"x-dead-letter-exchange": to,
		"x-dead-letter-strategy": "at-most-once",
	})
	if err != nil {
		return err
	}
	return ch.QueueBind(queue, "#", from, false, nil)
}

// docs: end

// A recipe forwards from the exchange that the publisher delays to. Temporary queues are bound to
// the exchange "to", and permanent ones to "events".
type recipe struct{ from, fromKind, to string }

var (
	forwardBehind  = recipe{from: "events", fromKind: "topic", to: "events.temporary"}
	forwardInFront = recipe{from: "events.delayed", fromKind: "fanout", to: "events"}
)

// follow returns a site whose publisher delays to r.from.
func (r recipe) follow(t *testing.T, autoDelete bool) *eventsSite {
	t.Helper()
	s := &eventsSite{url: brokertest.VHost(t), ladder: fixture.MustLadder(t, ladder.Config{Unit: eventsUnit, Levels: 2})}
	brokertest.UseLevels(t, s.url)
	s.ch = fixture.Declaring(t, s.url, func(ch *amqp.Channel) error {
		require.NoError(t, ch.ExchangeDeclare(r.from, r.fromKind, true, false, false, false, nil))
		require.NoError(t, ch.ExchangeDeclare(r.to, "topic", true, autoDelete, false, false, nil))
		return forward(ch, r.from, r.to)
	})
	s.events = fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: r.from})
	return s
}

// visit binds an exclusive queue on a new connection, and returns both.
func (s *eventsSite) visit(t *testing.T, exchange, key string) (conn *amqp.Connection, queue string) {
	t.Helper()
	conn, queue = fixture.OpenConnection(t, s.url), rand.Text()
	ch := fixture.ChannelOn(t, conn)
	_, err := ch.QueueDeclare(queue, false, true, true, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind(queue, key, exchange, false, nil))
	return conn, queue
}

// collect collects the messages of a new exclusive queue.
func (s *eventsSite) collect(t *testing.T, exchange, key string) *fixture.Arrivals {
	t.Helper()
	conn, queue := s.visit(t, exchange, key)
	return fixture.Collect(t, fixture.ChannelOn(t, conn), s.ladder, queue)
}

func (s *eventsSite) requireNothingToReport(t *testing.T) {
	t.Helper()
	o, err := ops.New(ops.Config{Ladder: s.ladder, Connection: fixture.Patient(s.url), ManagementURL: brokertest.For(t).Broker.ManagementURL()})
	require.NoError(t, err)
	defer o.Close()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		report, err := o.Inspect(t.Context())
		require.NoError(c, err)
		assert.Empty(c, report.Findings)
		assert.Empty(c, report.Notes)
		assert.Empty(c, report.Unseen)
	}, 3*testwait.Limit, 200*time.Millisecond)
}

func TestSubscribersLeaveDuringABurst(t *testing.T) {
	t.Parallel()
	const messages, visitors = 1000, 10
	for _, r := range []recipe{forwardBehind, forwardInFront} {
		t.Run(r.from, func(t *testing.T) {
			t.Parallel()
			s, broker := r.follow(t, false), brokertest.For(t).Broker
			vhost := fixture.VHostOf(t, s.url)
			require.NoError(t, broker.SetPolicy(testwait.Context(t), vhost, "hosted", brokertest.Policy{
				Pattern: `\.forward$`, ApplyTo: "queues", Definition: map[string]any{"max-length": 8_000_000, "overflow": "reject-publish"},
			}))
			_, err := s.ch.QueueDeclare("billing", true, false, false, false, nil)
			require.NoError(t, err)
			require.NoError(t, s.ch.QueueBind("billing", "order.*", "events", false, nil))
			permanent := fixture.Collect(t, s.ch, s.ladder, "billing")
			staying := s.collect(t, r.to, "order.*")
			other := s.collect(t, r.to, "invoice.#")
			leaving := make([]*amqp.Connection, visitors)
			for i := range leaving {
				leaving[i], _ = s.visit(t, r.to, "order.*")
			}

			batch := make([]ladder.Message, messages)
			for i := range batch {
				batch[i] = ladder.Message{Destination: "order.expired", Delay: 2 * eventsUnit}
			}
			ctx, published := fixture.Unhurried(t), make(chan error, 1)
			go func() { published <- s.events.PublishBatch(ctx, batch) }()
			for i, conn := range leaving {
				require.Eventually(t, func() bool { return len(staying.List()) > i*messages/2/visitors }, testwait.Limit, time.Millisecond)
				require.NoError(t, conn.Close())
			}
			require.NoError(t, fixture.Receive(t, published))
			permanent.WaitFor(t, messages)
			staying.WaitFor(t, messages)

			api, err := management.New(management.Config{URL: broker.ManagementURL(), Timeout: testwait.Limit})
			require.NoError(t, err)
			defer api.Close()
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				q, err := api.Queue(t.Context(), vhost, entry.OfExchange(s.ladder.String(), r.from).Queue())
				require.NoError(c, err)
				assert.Equal(c, new(int64(0)), q.Messages)
			}, testwait.Limit, 200*time.Millisecond, "no message stays in the entry queue")
			s.requireNothingToReport(t)
			for _, got := range [][]fixture.Arrival{permanent.List(), staying.List()} {
				assert.Len(t, got, messages)
				fixture.RequireOnTime(t, got)
				for _, a := range got {
					require.Equal(t, "order.expired", a.RoutingKey)
				}
			}
			assert.Empty(t, other.List())
		})
	}
}

func TestConsumerBehindAForwardingQueue(t *testing.T) {
	t.Parallel()
	for _, r := range []recipe{forwardBehind, forwardInFront} {
		t.Run(r.from, func(t *testing.T) {
			t.Parallel()
			s := r.follow(t, false)
			var got fixture.Arrivals
			config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "orders", Retry: ladder.FixedSteps{eventsUnit}}
			fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
				got.Add(d, "orders")
				if d.Attempt == 1 {
					return fixture.ErrTest
				}
				return nil
			})
			require.NoError(t, s.ch.QueueBind("orders", "order", r.to, false, nil))
			greedy := s.subscribe(t, r.to, "*.*.#", nil)
			s.delay(t, "order", amqp.Publishing{})

			require.Eventually(t, func() bool { return len(got.List()) >= 2 }, testwait.Limit, 20*time.Millisecond)
			for i, d := range got.List() {
				assert.Equal(t, i+1, d.Attempt)
				assert.Equal(t, []string{r.to, "order", "order"}, []string{d.Exchange, d.RoutingKey, d.Destination})
				assert.NotContains(t, d.Headers, "CC")
				require.Len(t, d.Deaths, 1)
				assert.Equal(t, []ladder.Death{{
					Queue: r.from + ".forward", Reason: "expired", Exchange: r.from, RoutingKeys: []string{"order"}, Count: 1, Time: d.Deaths[0].Time,
				}}, d.Deaths)
			}
			assert.Equal(t, r.to, fixture.Receive(t, greedy).Exchange, "CC matches this binding")
			s.requireNothingToReport(t)
		})
	}
}

func TestForwardingQueueTakesDirectMessagesToo(t *testing.T) {
	t.Parallel()
	s := forwardBehind.follow(t, false)
	got := s.collect(t, forwardBehind.to, "order.*")
	s.publish(t, "events", "order.placed", amqp.Publishing{Expiration: "60000"})
	assert.Empty(t, got.WaitFor(t, 1)[0].Expiration)
}

func TestForwardingQueueOutlivesAnAutoDeleteExchange(t *testing.T) {
	t.Parallel()
	s := forwardInFront.follow(t, true)
	service, _ := s.visit(t, "events", "order.*")
	s.requireNothingToReport(t)
	require.NoError(t, service.Close())
	require.Eventually(t, func() bool {
		return fixture.OpenChannel(t, s.url).ExchangeDeclarePassive("events", "topic", true, true, false, false, nil) != nil
	}, testwait.Limit, 100*time.Millisecond, "the exchange goes away with its last queue")
	s.requireNothingToReport(t)

	require.NoError(t, s.ch.ExchangeDeclare("events", "topic", true, true, false, false, nil))
	got := s.collect(t, "events", "order.*")
	s.delay(t, "order.expired", amqp.Publishing{})
	fixture.RequireOnTime(t, got.WaitFor(t, 1))
}
