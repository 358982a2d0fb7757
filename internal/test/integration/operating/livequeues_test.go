package operating_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func (s *site) autoDeleteQueue(name string) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(name, true, true, false, false, nil)
		return err
	})
}

func TestAConsumersQueueHasNoFailedMessages(t *testing.T) {
	t.Parallel()
	const n = 40 // enough for a subscription
	s := newSmallSite(t)
	s.autoDeleteQueue("pod")
	s.autoDeleteQueue("login.failed")
	s.durableQueue("expiring", amqp.Table{"x-expires": 600_000})
	s.durableQueue("by-policy", nil)
	s.putPolicy("expiry", "^by-policy", 0, map[string]any{"expires": 600_000})
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "retried", FailedQueue: "archive"}))
	both := []*ops.Operator{s.operator, s.newOperator(withoutAPI)}
	for queue, operators := range map[string][]*ops.Operator{"pod": both, "login.failed": both, "expiring": both, "retried": both, "by-policy": both[:1]} {
		s.put(queue, n, func(i int) amqp.Publishing { return failedIn(boundQueue, i) })
		for _, o := range operators {
			listed, err := o.ListFailed(testwait.Context(t), queue, n)
			require.NoError(t, err, queue)
			require.Empty(t, listed, queue)
			result, err := o.ReplayFailed(testwait.Context(t), queue, nil)
			require.NoError(t, err, queue)
			require.Zero(t, result, queue)
			result, err = o.DropFailed(testwait.Context(t), queue, "a test", nil)
			require.NoError(t, err, queue)
			require.Zero(t, result, queue)
		}
		s.waitForDepth(queue, n)
	}

	// Failed queues stay readable, also with another name or under the policy.
	s.durableQueue("by-policy.failed", nil)
	for name, queue := range map[string]string{"by-policy": "by-policy.failed", "archive": "archive"} {
		s.put(queue, 1, func(i int) amqp.Publishing { return failedIn(boundQueue, i) })
		for _, o := range both {
			listed, err := o.ListFailed(testwait.Context(t), name, n)
			require.NoError(t, err)
			assert.Len(t, listed, 1, name)
		}
	}
}

func TestReadingDeletesNoAutoDeleteQueue(t *testing.T) {
	t.Parallel()
	const n = 40
	s := newSmallSite(t)
	s.autoDeleteQueue("pod")
	s.put("pod", n, func(i int) amqp.Publishing { return failedIn(boundQueue, i) })
	reader := s.user(ops.Permissions{Configure: "^$", Write: "^$", Read: ".*"})
	for _, o := range []*ops.Operator{
		s.newOperator(withoutAPI, func(c *ops.Config) { c.Connection = fixture.Patient(reader) }),
		s.newOperator(func(c *ops.Config) { c.FailedQueues = []string{"pod"} }),
	} {
		seen, err := o.ScanFailed(testwait.Context(t), "pod", func(*ladder.Delivery) bool { return true })
		require.NoError(t, err)
		assert.Equal(t, n, seen.Read)
		s.waitForDepth("pod", n)
	}
}
