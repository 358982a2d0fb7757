package consuming_test

import (
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/version"
)

// newDeadLetterService returns a service whose queue has n dead letters, each with a count that is
// past the queue's delivery limit.
func newDeadLetterService(t *testing.T, n int, flags ...string) *service {
	t.Helper()
	if version.Before(brokertest.For(t).Broker.Version(), 4, 3, 0) {
		t.Skip("before RabbitMQ 4.3, the old count of a dead letter means nothing to its new queue")
	}
	s := newService(t, brokertest.VHost(t), strict(flags...))
	conn := fixture.OpenConnection(t, s.url)
	source := plainQueue{t: t, name: "source", conn: conn, channel: fixture.ChannelOn(t, conn)}
	arguments := strict()
	arguments["x-dead-letter-exchange"] = ""
	arguments["x-dead-letter-routing-key"] = "work"
	_, err := source.channel.QueueDeclare(source.name, true, false, false, false, arguments)
	require.NoError(t, err)
	for ; s.sent < n; s.sent++ {
		message := amqp.Publishing{MessageId: strconv.Itoa(s.sent)}
		require.NoError(t, source.channel.Publish("", source.name, true, false, message))
	}
	for range 2 {
		c := source.consume(n)
		for range n {
			fixture.Receive(t, c.deliveries)
		}
		require.NoError(t, c.Close())
	}
	fixture.WaitForCount(t, s.url, "work", n)
	return s
}

func TestBrokerDeletesADeadLetterPastTheLimitAtANack(t *testing.T) {
	t.Parallel()
	s := newDeadLetterService(t, 1)
	conn := fixture.OpenConnection(t, s.url)
	q := plainQueue{t: t, name: "work", conn: conn, channel: fixture.ChannelOn(t, conn)}
	require.NoError(t, q.channel.Confirm(false))
	q.publish("next")
	c := q.consume(1)
	dead := c.expect("")
	require.EqualValues(t, 2, dead.Headers["x-delivery-count"])
	require.NoError(t, dead.Nack(false, true))
	require.NoError(t, c.expect("next").Ack(false))
	q.waitFor(0, 1)
}

func TestStopsDeleteNoDeadLetters(t *testing.T) {
	t.Parallel()
	for name, flags := range map[string][]string{"plain": nil, "single active": {singleActive}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newDeadLetterService(t, 300, flags...)
			for _, after := range []time.Duration{0, 20 * time.Millisecond} {
				_, stop := s.start("stopped", ladder.ConsumerConfig{})
				time.Sleep(after)
				require.NoError(t, stop())
			}
			s.start("last", ladder.ConsumerConfig{})
			s.awaitAll()
		})
	}
}
