package docs

import (
	"crypto/rand"
	"maps"
	"regexp"
	"slices"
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
	"github.com/rabbitladder/ladder/laddertest"
)

// The statements of docs/reference/exchanges.md about consumers that don't use this library.

const eventsUnit = 150 * time.Millisecond

// An eventsSite is a virtual host with the topic exchange "events", and a publisher for it.
type eventsSite struct {
	url    string
	ch     *amqp.Channel
	ladder *ladder.Ladder
	events *ladder.Publisher
}

func newEventsSite(t *testing.T) *eventsSite {
	t.Helper()
	s := &eventsSite{url: brokertest.VHost(t), ladder: fixture.MustLadder(t, ladder.Config{Unit: eventsUnit, Levels: 4})}
	brokertest.UseLevels(t, s.url)
	s.ch = fixture.OpenChannel(t, s.url)
	s.events = fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{
		Connection: fixture.ConnectionTo(s.url), Exchange: s.exchange(t, "events", "topic"),
	})
	return s
}

// exchange declares an exchange, and returns its name.
func (s *eventsSite) exchange(t *testing.T, name, kind string) string {
	t.Helper()
	require.NoError(t, s.ch.ExchangeDeclare(name, kind, true, false, false, false, nil))
	return name
}

// subscribe binds and consumes a new queue, whose name is also the consumer's tag.
func (s *eventsSite) subscribe(t *testing.T, exchange, key string, arguments amqp.Table) <-chan amqp.Delivery {
	t.Helper()
	queue, err := s.ch.QueueDeclare(rand.Text(), true, false, false, false, arguments)
	require.NoError(t, err)
	require.NoError(t, s.ch.QueueBind(queue.Name, key, exchange, false, nil))
	deliveries, err := s.ch.Consume(queue.Name, queue.Name, false, false, false, false, nil)
	require.NoError(t, err)
	return deliveries
}

// delay sends a message to "events" through the lowest level.
func (s *eventsSite) delay(t *testing.T, key string, message amqp.Publishing) {
	t.Helper()
	require.NoError(t, s.events.PublishDelayed(testwait.Context(t), key, eventsUnit, message, fixture.Internals.WholeDelay()))
}

// publish sends a message without this library.
func (s *eventsSite) publish(t *testing.T, exchange, key string, message amqp.Publishing) {
	t.Helper()
	require.NoError(t, s.ch.PublishWithContext(t.Context(), exchange, key, false, false, message))
}

func TestTableOfDifferencesIsComplete(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	uri, err := amqp.ParseURI(s.url)
	require.NoError(t, err)
	message := amqp.Publishing{
		Headers: amqp.Table{"tenant": "a"}, ContentType: "text/plain", ContentEncoding: "identity", CorrelationId: "c",
		ReplyTo: "r", Type: "t", UserId: uri.Username, AppId: "shop", Body: []byte("17"),
	}
	version := brokertest.For(t).Broker.Version()
	if !regexp.MustCompile(`^4\.[012]\.`).MatchString(version) {
		message.Priority = 3
	}
	s.publish(t, "events", "order.expired", message)
	want := fixture.Receive(t, orders)
	s.delay(t, "order.expired", message)
	got := fixture.Receive(t, orders)
	t.Logf("RabbitMQ %s delivers the headers %v", version, got.Headers)

	assert.Equal(t, []any{"0.0.0.1.ladder-exchange~events"}, got.Headers["CC"])
	assert.Len(t, got.Headers["x-death"], 2)
	assert.NotEmpty(t, got.MessageId)
	assert.NotZero(t, got.Timestamp)
	added := []string{"CC", "ladder-not-before", "x-death", "x-first-death-*"}
	if !regexp.MustCompile(`^3\.1[012]\.`).MatchString(version) {
		added = append(added, "x-last-death-*")
	}
	page := read(t, "docs/reference/exchanges.md")
	for _, name := range added {
		assert.Regexp(t, "(?m)^\\| [^|]*`"+regexp.QuoteMeta(name)+"`", page)
		count := len(got.Headers)
		maps.DeleteFunc(got.Headers, func(key string, _ any) bool { return strings.HasPrefix(key, strings.TrimSuffix(name, "*")) })
		assert.Less(t, len(got.Headers), count, "the message lacks %s", name)
	}
	want.Exchange, want.DeliveryMode = s.ladder.String()+".level-entry-exchange.events", amqp.Persistent
	want.MessageId, want.Timestamp, want.DeliveryTag = got.MessageId, got.Timestamp, got.DeliveryTag
	want.Acknowledger, got.Acknowledger = nil, nil
	assert.Equal(t, want, got)

	for _, refused := range []amqp.Publishing{{Expiration: "1"}, {Headers: amqp.Table{"CC": []any{"a"}}}, {Headers: amqp.Table{"BCC": []any{"a"}}}} {
		assert.ErrorIs(t, s.events.Publish(t.Context(), "order.expired", refused), ladder.ErrInvalidMessage)
	}
}

// keysUntilEnd returns the routing keys of the deliveries before the one whose Type is "end".
func keysUntilEnd(t *testing.T, deliveries <-chan amqp.Delivery) (keys []string) {
	t.Helper()
	for d := fixture.Receive(t, deliveries); d.Type != "end"; d = fixture.Receive(t, deliveries) {
		keys = append(keys, d.RoutingKey)
	}
	return keys
}

func TestPlainConsumerForwardsToAnExchange(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	orders := s.subscribe(t, "events", "order.*", nil)
	s.delay(t, "order.expired", amqp.Publishing{})
	d := fixture.Receive(t, orders)
	copied, end := amqp.Publishing{Headers: d.Headers}, amqp.Publishing{Type: "end"}

	for _, exchange := range []string{"events", s.exchange(t, "own", "topic")} {
		all, greedy, other := s.subscribe(t, exchange, "#", nil), s.subscribe(t, exchange, "*.*.#", nil), s.subscribe(t, exchange, "the.#", nil)
		s.publish(t, exchange, "copy", copied)
		s.publish(t, exchange, "the.end", end)
		assert.Equal(t, []string{"copy"}, keysUntilEnd(t, all))
		assert.Equal(t, []string{"copy"}, keysUntilEnd(t, greedy), "CC matches this binding")
		assert.Empty(t, keysUntilEnd(t, other))
	}

	queue := d.ConsumerTag
	s.publish(t, "", queue, copied)
	s.publish(t, "", queue, end)
	assert.Equal(t, []string{queue}, keysUntilEnd(t, orders))

	closed := s.ch.NotifyClose(make(chan *amqp.Error, 1))
	_ = s.ch.PublishWithContext(t.Context(), d.Exchange, d.RoutingKey, false, false, copied) // the channel may close meanwhile
	assert.Equal(t, amqp.AccessRefused, fixture.Receive(t, closed).Code, "the delivery's exchange is internal")
}

func TestPlainConsumerForwardsIntoTheLadder(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	binding, err := s.ladder.BindingKey("work")
	require.NoError(t, err)
	all, work := s.subscribe(t, "events", "#", nil), s.subscribe(t, s.ladder.DeliveryExchange(), binding, nil)
	s.delay(t, "first", amqp.Publishing{})
	copied := amqp.Publishing{Headers: fixture.Receive(t, all).Headers}

	// A Publisher drops the copied CC and x-death.
	plain := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url)})
	require.NoError(t, plain.PublishDelayed(testwait.Context(t), "work", eventsUnit, copied))
	assert.NotContains(t, fixture.Receive(t, work).Headers, "CC")
	s.delay(t, "second", copied)
	s.delay(t, "", amqp.Publishing{Type: "end"})
	assert.Equal(t, []string{"second"}, keysUntilEnd(t, all))

	// If another client keeps CC, a copy takes the old way: through level 0, and to "events".
	route, err := s.ladder.Route(2*eventsUnit, "work")
	require.NoError(t, err)
	s.publish(t, route.Exchange, route.Key, amqp.Publishing{Headers: amqp.Table{"CC": copied.Headers["CC"]}})
	assert.Equal(t, route.Key, fixture.Receive(t, all).RoutingKey)
	var firstLevels []any
	for range 3 {
		firstLevels = append(firstLevels, fixture.Receive(t, work).Headers["x-first-death-queue"])
	}
	assert.True(t, slices.Contains(firstLevels, any(s.ladder.Level(0))), "one copy skips level 1, and so is early: %v", firstLevels)
}

func TestPlainConsumerDeadLetters(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	for _, kind := range []string{"classic", "quorum"} {
		dead := s.exchange(t, "dead-"+kind, "topic")
		arguments := amqp.Table{"x-queue-type": kind, "x-dead-letter-exchange": dead}
		byOwnKey := s.subscribe(t, "events", kind, arguments)
		arguments["x-dead-letter-routing-key"] = "fixed"
		byFixedKey := s.subscribe(t, "events", kind, arguments)
		own, fixed, greedy := s.subscribe(t, dead, kind, nil), s.subscribe(t, dead, "fixed", nil), s.subscribe(t, dead, "*.*.#", nil)
		s.delay(t, kind, amqp.Publishing{})

		require.NoError(t, fixture.Receive(t, byFixedKey).Reject(false))
		assert.Equal(t, "fixed", fixture.Receive(t, fixed).RoutingKey)

		rejected := fixture.Receive(t, byOwnKey)
		require.NoError(t, rejected.Reject(false))
		d := fixture.Receive(t, own)
		assert.Equal(t, kind, d.RoutingKey)
		assert.Equal(t, s.ladder.Level(0), d.Headers["x-first-death-queue"])
		deaths, _ := d.Headers["x-death"].([]any)
		require.Len(t, deaths, 3)
		assert.Subset(t, deaths[0], amqp.Table{"queue": rejected.ConsumerTag, "reason": "rejected"})
		assert.Equal(t, kind, fixture.Receive(t, greedy).RoutingKey, "CC matches this binding")
	}
}

func TestFirstDeathNamesTheLadder(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	work := s.subscribe(t, "events", "order.*", amqp.Table{"x-dead-letter-exchange": s.exchange(t, "dead", "fanout")})
	dead := s.subscribe(t, "dead", "", nil)
	entryQueue := s.ladder.String() + ".level-entry-exchange.events"
	for delay, first := range map[time.Duration]string{0: entryQueue, eventsUnit: s.ladder.Level(0)} {
		require.NoError(t, s.events.PublishDelayed(testwait.Context(t), "order.expired", delay, amqp.Publishing{}, fixture.Internals.WholeDelay()))
		rejected := fixture.Receive(t, work)
		require.NoError(t, rejected.Reject(false))
		d, queue := fixture.Receive(t, dead), rejected.ConsumerTag
		assert.Subset(t, d.Headers, amqp.Table{"x-first-death-queue": first, "x-first-death-reason": "expired"})
		deaths, _ := d.Headers["x-death"].([]any)
		require.NotEmpty(t, deaths)
		assert.Subset(t, deaths[0], amqp.Table{"queue": queue, "reason": "rejected", "count": int64(1), "exchange": entryQueue})

		parsed := s.ladder.ParseDelivery(d) // as a Consumer does
		assert.NotContains(t, parsed.Headers, "x-first-death-queue")
		require.Len(t, parsed.Deaths, 1)
		assert.Equal(t, []string{queue, "events"}, []string{parsed.Deaths[0].Queue, parsed.Deaths[0].Exchange})

		s.publish(t, "", queue, amqp.Publishing{Headers: d.Headers})
		require.NoError(t, fixture.Receive(t, work).Ack(false))
	}
}

func TestTopicPermissionsRefuseACopiedCC(t *testing.T) {
	t.Parallel()
	s := newEventsSite(t)
	broker, orders := brokertest.For(t).Broker, s.subscribe(t, "events", "order.*", nil)
	url := fixture.AsUser(t, s.url, "", ".*", "")
	uri, err := amqp.ParseURI(url)
	require.NoError(t, err)
	require.NoError(t, broker.PermitTopics(testwait.Context(t), uri.Username, uri.Vhost, "events", `^order\.`, ""))
	s.delay(t, "order.expired", amqp.Publishing{})
	copied := amqp.Publishing{Headers: fixture.Receive(t, orders).Headers}

	ch := fixture.OpenChannel(t, url)
	closed := ch.NotifyClose(make(chan *amqp.Error, 1))
	_ = ch.PublishWithContext(t.Context(), "events", "order.copy", false, false, copied) // the channel may close meanwhile
	if !regexp.MustCompile(`^(3\.|4\.0\.[012]$)`).MatchString(broker.Version()) {
		assert.Equal(t, amqp.AccessRefused, fixture.Receive(t, closed).Code)
		delete(copied.Headers, "CC")
		require.NoError(t, fixture.OpenChannel(t, url).PublishWithContext(t.Context(), "events", "order.copy", false, false, copied))
	}
	assert.Equal(t, "order.copy", fixture.Receive(t, orders).RoutingKey)
}

func TestKeyWithADateLimitsTheDelay(t *testing.T) {
	t.Parallel()
	const key, day = "order.2024.10.1.paid", 24 * time.Hour
	assert.Contains(t, read(t, "docs/reference/exchanges.md"), key)
	laddertest.Run(t, fixture.MustLadder(t, ladder.Config{}), func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		events := b.PublisherWith(ladder.PublisherConfig{Exchange: "events"})
		require.NoError(t, events.PublishDelayed(t.Context(), key, 24*day, amqp.Publishing{}))
		require.ErrorIs(t, events.PublishDelayed(t.Context(), key, 30*day, amqp.Publishing{}), ladder.ErrInvalidDestination)
		require.NoError(t, events.PublishDelayed(t.Context(), "order.2024.10.01.paid", 30*day, amqp.Publishing{}))
	})
}
