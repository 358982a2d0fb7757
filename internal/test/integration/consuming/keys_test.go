package consuming_test

import (
	"context"
	"errors"
	"sort"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func constantKey(*ladder.Delivery) string { return "" }

// TestTroubledKeysLetOthersFlow puts the healthy messages behind those of a held key and a hanging
// key, each of which has enough messages to fill the prefetch.
func TestTroubledKeysLetOthersFlow(t *testing.T) {
	t.Parallel()
	const perKey = 12
	s := newService(t, brokertest.VHost(t), amqp.Table{"x-queue-type": "quorum"})
	s.send(3 * perKey)
	keyOf := func(d *ladder.Delivery) string {
		return []string{"down", "hanging", "healthy"}[fixture.NumberOf(d)/perKey]
	}
	recovered := make(chan struct{})
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "work", Concurrency: 4, Prefetch: 10}
	var deliveries atomic.Uint64
	config.Key = func(d *ladder.Delivery) string {
		assert.Equal(t, deliveries.Add(1), d.DeliveryTag, "a new subscription would count from 1 again")
		return keyOf(d)
	}
	stop := fixture.Start(t, s.ladder, config, func(ctx context.Context, d *ladder.Delivery) error {
		switch keyOf(d) {
		case "down":
			return errForAnHour
		case "hanging":
			await.Signal(ctx, recovered)
		}
		return s.handler("a")(ctx, d)
	})
	s.until("the healthy messages are handled", func() bool { return len(s.done) == perKey })
	close(recovered)
	s.until("the hanging key catches up", func() bool { return len(s.done) == 2*perKey })
	require.NoError(t, stop())

	s.start("b", ladder.ConsumerConfig{})
	s.awaitAll()
	s.assertUndisturbed()
}

// The first calls of the busy keys take all handlers. The consumer must still get past their other
// messages, so that the next free handler is for the last message of the queue.
func TestQuietKeyOvertakesManyBusyKeys(t *testing.T) {
	t.Parallel()
	const busyKeys, backlog = 8, 400
	s := newService(t, brokertest.VHost(t), nil)
	s.send(backlog + 1)
	seen, started, finish := make(chan struct{}), make(chan int, backlog+1), make(chan struct{})
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "work", Concurrency: 5}
	config.Key = func(d *ladder.Delivery) string {
		if fixture.NumberOf(d) == backlog {
			close(seen)
			return "quiet"
		}
		return strconv.Itoa(fixture.NumberOf(d) % busyKeys)
	}
	fixture.Start(t, s.ladder, config, func(ctx context.Context, d *ladder.Delivery) error {
		started <- fixture.NumberOf(d)
		await.Signal(ctx, finish)
		return nil
	})
	defer close(finish)
	for range config.Concurrency {
		fixture.Receive(t, started)
	}
	fixture.Receive(t, seen)
	finish <- struct{}{}
	assert.Equal(t, backlog, fixture.Receive(t, started))
}

// startDeferring runs a consumer that defers each message once before each attempt. For that, it
// gives the message a key that is held. startDeferring returns the number of deliveries.
func startDeferring(t *testing.T, l *ladder.Ladder, config ladder.ConsumerConfig, handler ladder.Handler) *atomic.Int64 {
	t.Helper()
	const outage = "outage"
	var deliveries atomic.Int64
	var handled fixture.Handled
	config.Connection.Observer = &handled
	config.Key = func(d *ladder.Delivery) string {
		if d.Type == outage || deliveries.Add(1)%2 == 1 {
			return "held"
		}
		return "free"
	}
	fixture.Start(t, l, config, func(ctx context.Context, d *ladder.Delivery) error {
		if d.Type == outage {
			return errForAnHour
		}
		return handler(ctx, d)
	})
	require.NoError(t, fixture.OpenChannel(t, config.Connection.URLs[0]).Publish("", config.Queue, false, false, amqp.Publishing{Type: outage}))
	handled.WaitFor(t, 1)
	return &deliveries
}

func TestDeferredMessageStaysTheSame(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	publisher, err := amqp.ParseURI(url)
	require.NoError(t, err)
	got := make(chan *ladder.Delivery, 2)
	config := ladder.ConsumerConfig{
		Connection: fixture.Patient(fixture.AsUser(t, url, ".*", ".*", ".*")), Queue: "work", Retry: ladder.FixedSteps{0},
	}
	deliveries := startDeferring(t, fixture.Small(t), config, func(_ context.Context, d *ladder.Delivery) error {
		got <- d
		return fixture.ErrTest
	})
	ch := fixture.OpenChannel(t, url)
	require.NoError(t, ch.QueueBind("work", "order.*", "amq.topic", false, nil))
	sent := amqp.Publishing{MessageId: "42", UserId: publisher.Username, Priority: 7, Headers: amqp.Table{"customer": "acme"}, Body: []byte("order")}
	require.NoError(t, ch.Publish("amq.topic", "order.created", false, false, sent))

	first, second := fixture.Receive(t, got), fixture.Receive(t, got)
	assert.EqualValues(t, 4, deliveries.Load())
	for i, d := range []*ladder.Delivery{first, second} {
		assert.Equal(t, i+1, d.Attempt)
		assert.Equal(t, "amq.topic", d.Exchange)
		assert.Equal(t, "order.created", d.RoutingKey)
		assert.Equal(t, sent.MessageId, d.MessageId)
		assert.Equal(t, sent.UserId, d.UserId)
		assert.Equal(t, sent.Priority, d.Priority)
		assert.Subset(t, d.Headers, sent.Headers)
		assert.Equal(t, sent.Body, d.Body)
	}
	assert.Nil(t, first.Failure)
	require.NotNil(t, second.Failure)
	assert.Equal(t, fixture.ErrTest.Error(), second.Failure.Reason)
}

func withHeaderOf(size int) amqp.Publishing {
	return amqp.Publishing{Headers: amqp.Table{"large": strings.Repeat("x", size)}}
}

func TestMessageThatCannotBeDeferredFails(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	startDeferring(t, l, ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: "work"}, doNothing)
	conn := fixture.OpenConnection(t, url)
	size := conn.Config.FrameSize - 2000 // leaves room for the reason, but not for x-death
	require.NoError(t, fixture.ChannelOn(t, conn).Publish("", "work", false, false, withHeaderOf(size)))

	d := fixture.FailedMessages(t, l, url, "work.failed", 1)[0]
	assert.Len(t, d.Headers["large"], size)
	require.NotNil(t, d.Failure)
	assert.Regexp(t, `key is held, busy or at its limit.* cannot wait in the ladder.* its headers have \d+ bytes`, d.Failure.Reason)
}

// TestLargestHeadersCanBeDeferred has the longest names and reason, which become headers too.
func TestLargestHeadersCanBeDeferred(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	queue, reason := strings.Repeat("q", 248), strings.Repeat("r", 1<<10)
	bound, unbound := strings.Repeat("b", l.MaxDestination()), strings.Repeat("u", l.MaxDestination())
	config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, Destinations: []string{bound}, Retry: ladder.FixedSteps{0}}
	deliveries := startDeferring(t, l, config, func(context.Context, *ladder.Delivery) error { return errors.New(reason) })
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	publish := func(destination string, size int) error {
		return p.PublishDelayed(testwait.Context(t), destination, l.Horizon(), withHeaderOf(size))
	}
	largest := sort.Search(128<<10, func(size int) bool { return errors.Is(publish(unbound, size+1), ladder.ErrInvalidMessage) })
	require.NoError(t, publish(bound, largest))

	d := fixture.FailedMessages(t, l, url, ladder.FailedQueue(queue), 1)[0]
	assert.Len(t, d.Headers["large"], largest)
	assert.EqualValues(t, 4, deliveries.Load())
	require.NotNil(t, d.Failure)
	assert.Equal(t, reason, d.Failure.Reason)
}

func TestHoldNamesTheLimitsOfItsQueue(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), amqp.Table{"x-message-ttl": time.Hour.Milliseconds(), "x-max-length": 50})
	s.fails(errForAnHour)
	s.start("a", ladder.ConsumerConfig{})
	s.send(1)
	s.until("the consumer holds back", func() bool { return s.logged("consumer holds back") > 0 })
	assert.Regexp(t, `consumer holds back.*"x-message-ttl=3600000, x-max-length=50".*constant ConsumerConfig.Key`, s.log.String())
}

// TestConstantKeyKeepsABacklogFromTheQueuesLimit sends four times the queue's limit during a hold.
// The messages arrive one by one, and the ladder keeps them until the test ends.
func TestConstantKeyKeepsABacklogFromTheQueuesLimit(t *testing.T) {
	t.Parallel()
	const limit = 2
	s := newService(t, brokertest.VHost(t), amqp.Table{"x-max-length": limit})
	brokertest.UseLevels(t, s.url)
	s.ladder = fixture.MustLadder(t, ladder.Config{Unit: time.Hour, Levels: 1})
	s.fails(errForAnHour)
	s.start("a", ladder.ConsumerConfig{Key: constantKey, Concurrency: 1, Prefetch: 1})
	for range 4 * limit {
		s.send(1)
		fixture.WaitForCount(t, s.url, s.ladder.Level(0), s.sent)
	}
	assert.Len(t, s.list(), 1)
	assert.Equal(t, 1, s.logged("a key is unavailable"))
	s.assertUndisturbed()
}
