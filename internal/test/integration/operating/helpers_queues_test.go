package operating_test

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func (s *site) durableQueue(name string, arguments amqp.Table) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(name, true, false, false, false, arguments)
		return err
	})
}

// addQueue declares a durable queue, and binds it to nothing.
func (s *site) addQueue(name string, autoDelete bool, arguments amqp.Table) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(name, true, autoDelete, false, false, arguments)
		return err
	})
}

func shortLived() amqp.Table {
	return amqp.Table{"x-queue-type": "classic", "x-expires": int64(600_000)}
}

// depth returns the number of ready messages in a queue.
func (s *site) depth(queue string) (n int) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		state, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		n = state.Messages
		return err
	})
	return n
}

func (s *site) waitForDepth(queue string, n int) {
	s.Helper()
	require.Eventually(s, func() bool { return s.depth(queue) == n }, testwait.Limit, 20*time.Millisecond, "%s does not come to %d", queue, n)
}
