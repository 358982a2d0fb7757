// Package cookbook tests the recipes of docs/cookbook.md that need no database.
package cookbook

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// A site is the virtual host of one test, with a small ladder.
type site struct {
	url    string
	ladder *ladder.Ladder
	rabbit *ladder.Connection
	ch     *amqp.Channel
}

func newSite(t *testing.T) *site {
	t.Helper()
	url := brokertest.VHost(t)
	l, err := ladder.New(ladder.Config{Unit: 250 * time.Millisecond, Levels: 4})
	require.NoError(t, err)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, conn.Close()) })
	ch, err := conn.Channel()
	require.NoError(t, err)
	return &site{url: url, ladder: l, rabbit: &ladder.Connection{URLs: []string{url}}, ch: ch}
}

// consume runs a consumer until the test ends, and returns when the consumer is ready.
func (s *site) consume(t *testing.T, config ladder.ConsumerConfig, handler ladder.Handler) {
	t.Helper()
	consumer, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(t, err)
	start(t, consumer, handler)
}

// bind declares a queue and the topic exchange "shop", and binds them.
func (s *site) bind(t *testing.T, queue, pattern string) {
	t.Helper()
	require.NoError(t, s.ch.ExchangeDeclare("shop", amqp.ExchangeTopic, true, false, false, false, nil))
	_, err := s.ch.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, s.ch.QueueBind(queue, pattern, "shop", false, nil))
}

// take waits for the next message of a queue, and removes it.
func (s *site) take(t *testing.T, queue string) amqp.Delivery {
	t.Helper()
	return s.get(t, queue, true)
}

// get waits for the next message of a queue.
func (s *site) get(t *testing.T, queue string, autoAck bool) amqp.Delivery {
	t.Helper()
	var message amqp.Delivery
	require.True(t, testwait.Poll(testwait.Limit, func() bool {
		got, found, err := s.ch.Get(queue, autoAck)
		require.NoError(t, err)
		message = got
		return found
	}), "no message in %s", queue)
	return message
}

// start runs a consumer until the test ends, and returns when the consumer is ready.
func start(t *testing.T, consumer *ladder.Consumer, handler ladder.Handler) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- consumer.Run(ctx, handler) }()
	t.Cleanup(func() {
		cancel()
		assert.NoError(t, <-ended)
	})
	next(t, consumer.Ready())
}

// next waits for a value.
func next[T any](t *testing.T, values <-chan T) T {
	t.Helper()
	var value T
	select {
	case value = <-values:
	case <-time.After(testwait.Limit):
		t.Fatal("nothing has arrived")
	}
	return value
}
