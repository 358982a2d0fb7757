package publishing_test

import (
	"crypto/rand"
	"fmt"
	"slices"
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

// An exchangeSite is a virtual host with a declared ladder, to which a test adds a user's exchanges
// and queues.
type exchangeSite struct {
	t      *testing.T
	ladder *ladder.Ladder
	url    string
	ch     *amqp.Channel // in confirm mode
}

func newExchangeSite(t *testing.T, l *ladder.Ladder, url string) exchangeSite {
	t.Helper()
	ch := fixture.Declare(t, l, url)
	require.NoError(t, ch.Confirm(false))
	return exchangeSite{t, l, url, ch}
}

func (s exchangeSite) declareTopic(exchange string) {
	s.t.Helper()
	require.NoError(s.t, s.ch.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
}

// subscribe declares a queue and binds it.
func (s exchangeSite) subscribe(queue, exchange, key string, arguments amqp.Table) {
	s.t.Helper()
	fixture.Declaring(s.t, s.url, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
		return err
	})
	require.NoError(s.t, s.ch.QueueBind(queue, key, exchange, false, nil))
}

func (s exchangeSite) publisher(exchange string) *ladder.Publisher {
	s.t.Helper()
	return fixture.NewPublisher(s.t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: exchange})
}

func (s exchangeSite) collect(queues ...string) *fixture.Arrivals {
	s.t.Helper()
	return fixture.Collect(s.t, fixture.OpenChannel(s.t, s.url), s.ladder, queues...)
}

// delay publishes n messages, with delays that are spread over the ladder's horizon.
func (s exchangeSite) delay(p *ladder.Publisher, key string, n int) {
	s.t.Helper()
	batch := make([]ladder.Message, n)
	for i := range batch {
		batch[i] = ladder.Message{Destination: key, Delay: s.ladder.Horizon() * time.Duration(i+1) / time.Duration(n)}
		batch[i].Publishing.Body = []byte("x")
	}
	require.NoError(s.t, p.PublishBatch(testwait.Context(s.t), batch))
}

// publishDirectly publishes without the ladder, and reports whether the broker confirmed.
func (s exchangeSite) publishDirectly(exchange, key string, msg amqp.Publishing) bool {
	s.t.Helper()
	confirm, err := s.ch.PublishWithDeferredConfirm(exchange, key, false, false, msg)
	require.NoError(s.t, err)
	accepted, err := confirm.WaitContext(testwait.Context(s.t))
	require.NoError(s.t, err)
	return accepted
}

// flush waits until got has every message that is in the queues now, and returns all arrivals.
func (s exchangeSite) flush(got *fixture.Arrivals, queues ...string) []fixture.Arrival {
	s.t.Helper()
	for _, queue := range queues {
		id := rand.Text()
		require.True(s.t, s.publishDirectly("", queue, amqp.Publishing{Type: "flush", MessageId: id}))
		require.Eventually(s.t, func() bool {
			return slices.ContainsFunc(got.List(), func(a fixture.Arrival) bool { return a.MessageId == id })
		}, testwait.Limit, time.Millisecond)
	}
	return slices.DeleteFunc(got.List(), func(a fixture.Arrival) bool { return a.Type == "flush" })
}

func (s exchangeSite) parked() int {
	s.t.Helper()
	return fixture.MessagesIn(s.t, s.ch, s.ladder.ParkingQueue())
}

// objects returns the names of all exchanges and queues. The site must be on the shared broker.
func (s exchangeSite) objects() []string {
	s.t.Helper()
	broker, vhost := brokertest.For(s.t).Broker, fixture.VHostOf(s.t, s.url)
	exchanges, err := broker.Exchanges(testwait.Context(s.t), vhost)
	require.NoError(s.t, err)
	queues, err := broker.Queues(testwait.Context(s.t), vhost)
	require.NoError(s.t, err)
	return append(exchanges, queues...)
}

func TestExchangeReachesPlainConsumers(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	const delay = 250 * time.Millisecond
	s := newExchangeSite(t, fixture.Small(t), brokertest.VHost(t))
	s.declareTopic("shop.events")
	p := s.publisher("shop.events")
	for binding, key := range map[string]string{"order.*": "order.expired", "*.reminder": "cart.reminder", "#": ""} {
		s.subscribe(binding, "shop.events", binding, nil)
		deliveries, err := s.ch.Consume(binding, "", true, false, false, false, nil)
		require.NoError(t, err)
		due := time.Now().Add(delay).Truncate(time.Millisecond)
		require.NoError(t, p.PublishDelayed(testwait.Context(t), key, delay, amqp.Publishing{Body: []byte(binding)}))
		d := fixture.Receive(t, deliveries)
		assert.False(t, time.Now().Before(due), brokertest.LostOrEarly)
		assert.Equal(t, key, d.RoutingKey)
		assert.Equal(t, binding, string(d.Body))
	}
}

func TestExchangeRoutesWhenDue(t *testing.T) {
	t.Parallel()
	s := newExchangeSite(t, fixture.MustLadder(t, ladder.Config{Levels: 4}), brokertest.VHost(t))
	s.declareTopic("events")
	s.subscribe("late", "events", "other", nil)
	got := s.collect("late")
	// A busy broker can take longer to bind than a message waits, so try again with a longer delay.
	for delay := time.Second; ; delay *= 2 {
		p := s.publisher("events")
		key, due := delay.String(), time.Now().Add(delay)
		require.NoError(t, p.PublishAt(testwait.Context(t), key, due, amqp.Publishing{}))
		fixture.ClosePublisher(t, p)
		require.NoError(t, s.ch.QueueBind("late", key, "events", false, nil))
		if time.Now().Before(due) {
			break
		}
	}
	fixture.RequireOnTime(t, got.WaitFor(t, 1))
}

// Without the sink, 32 messages that the exchange cannot route would block all others.
func TestExchangeDropsUnroutableMessages(t *testing.T) {
	t.Parallel()
	for name, policy := range map[string]map[string]any{
		"no policy":            nil,
		"at-most-once policy":  {"dead-letter-exchange": "graveyard"},
		"at-least-once policy": {"dead-letter-exchange": "graveyard", "dead-letter-strategy": "at-least-once", "overflow": "reject-publish"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := fixture.MustLadder(t, ladder.Config{Unit: 100 * time.Millisecond, Levels: 2})
			s := newExchangeSite(t, l, brokertest.VHost(t))
			if policy != nil {
				// With this limit, a sink that keeps its messages refuses the last ones.
				policy["max-length"] = 150
				require.NoError(t, brokertest.For(t).Broker.SetPolicy(testwait.Context(t), fixture.VHostOf(t, s.url), "all",
					brokertest.Policy{Pattern: ".*", ApplyTo: "queues", Definition: policy}))
			}
			s.declareTopic("graveyard")
			s.subscribe("graveyard", "graveyard", "#", nil)
			s.declareTopic("events")
			s.subscribe("orders", "events", "order.*", nil)
			p, got := s.publisher("events"), s.collect("orders")
			for round := 1; round <= 3; round++ {
				s.delay(p, "no.subscriber", 100)
				s.delay(p, "order.created", 1)
				fixture.RequireOnTime(t, got.WaitFor(t, round))
			}
			for _, queue := range fixture.Internals.Routes(l).ToExchange("events").Queues() {
				fixture.WaitForCount(t, s.url, queue.Name, 0)
			}
			assert.Zero(t, fixture.MessagesIn(t, s.ch, "graveyard"))
			assert.Zero(t, s.parked())
		})
	}
}

func TestExchangeMustExist(t *testing.T) {
	t.Parallel()
	s := newExchangeSite(t, fixture.Small(t), brokertest.VHost(t))
	brokertest.UseLevels(t, s.url) // holding queues would add objects
	before := s.objects()
	active := fixture.Connecting(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: "events"})
	passive := fixture.Connecting(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: "events", Passive: true})
	for _, p := range []*ladder.Publisher{active, passive} {
		failed := p.PublishDelayed(testwait.Context(t), "order.created", s.ladder.Horizon(), amqp.Publishing{})
		require.NotErrorIs(t, failed, ladder.ErrOutcomeUnknown)
		for _, err := range []error{failed, p.Ping(testwait.Context(t))} {
			require.ErrorIs(t, err, ladder.ErrTopologyMissing)
			require.ErrorContains(t, err, "exchange events")
		}
	}
	assert.ElementsMatch(t, before, s.objects())

	s.declareTopic("events")
	s.subscribe("orders", "events", "order.*", nil)
	for _, p := range []*ladder.Publisher{active, passive} {
		require.True(t, testwait.Poll(testwait.Limit, func() bool { return p.Ping(testwait.Context(t)) == nil }))
		s.delay(p, "order.created", 1)
	}
	fixture.WaitForCount(t, s.url, "orders", 2)
	assert.Zero(t, s.parked())
}

func TestExchangeNeedsAFixedNumberOfObjects(t *testing.T) {
	t.Parallel()
	s := newExchangeSite(t, fixture.Small(t), brokertest.VHost(t))
	brokertest.UseLevels(t, s.url) // holding queues would add objects
	queues := []string{"a", "b", "c"}
	for _, queue := range queues {
		s.subscribe(queue, "amq.topic", queue+".*", nil)
	}
	before := s.objects()
	for _, queue := range queues {
		p := s.publisher("amq.topic")
		for i := range 10 {
			s.delay(p, fmt.Sprint(queue, ".key", i), 1)
		}
	}
	s.collect(queues...).WaitFor(t, 10*len(queues))
	added := fixture.Internals.Routes(s.ladder).ToExchange("amq.topic")
	assert.Len(t, s.objects(), len(before)+len(added.Exchanges())+len(added.Queues()))
}

func TestExchangeDeletedAndDeclaredAgain(t *testing.T) {
	t.Parallel()
	const messages = 50 // more than a dead-letter worker holds
	s := newExchangeSite(t, fixture.Small(t), brokertest.VHost(t))
	s.declareTopic("events")
	checkingEvery := func(interval time.Duration, passive bool) *ladder.Publisher {
		connection := fixture.Patient(s.url)
		fixture.Internals.SetExchangeCheckInterval(connection, interval)
		return fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: connection, Exchange: "events", Passive: passive})
	}
	watching := []*ladder.Publisher{checkingEvery(300*time.Millisecond, false), checkingEvery(300*time.Millisecond, true)}
	unaware := checkingEvery(time.Hour, true) // its messages stand for those that were already waiting

	require.NoError(t, s.ch.ExchangeDelete("events", false, false))
	s.delay(unaware, "order.created", messages)
	for _, d := range fixture.FailedMessages(t, s.ladder, s.url, s.ladder.ParkingQueue(), messages) {
		assert.Equal(t, []string{"events", "order.created"}, []string{d.Exchange, d.RoutingKey})
	}
	for _, p := range watching {
		require.True(t, testwait.Poll(testwait.Limit, func() bool { return p.Ping(testwait.Context(t)) != nil }))
		err := p.Publish(testwait.Context(t), "order.created", amqp.Publishing{})
		require.ErrorIs(t, err, ladder.ErrTopologyMissing)
		require.ErrorContains(t, err, "exchange events")
	}

	// Idle publishers leave the new exchange alone, so messages are parked while it has no queues.
	s.declareTopic("events")
	s.delay(unaware, "order.created", 1)
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return s.parked() == 1 }), brokertest.LostOrEarly)
	s.subscribe("orders", "events", "order.*", nil)
	got, sent := s.collect("orders"), 1
	for _, p := range watching {
		require.True(t, testwait.Poll(testwait.Limit, func() bool { return p.Ping(testwait.Context(t)) == nil }))
		s.delay(p, "order.created", 1)
		sent++
	}
	got.WaitFor(t, len(watching))

	// If the exchange is replaced between two checks, only its binding is missing, and is renewed.
	link := fixture.Internals.Routes(s.ladder).ToExchange("events").Bindings()[0].Source
	require.NoError(t, s.ch.ExchangeUnbind("events", "", link, false, nil))
	require.True(t, testwait.Poll(testwait.Limit, func() bool {
		s.delay(unaware, "order.created", 1)
		sent++
		return got.Different() > len(watching)
	}))
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return got.Different()+s.parked() == sent }), brokertest.LostOrEarly)
	fixture.RequireOnTime(t, got.List())
}
