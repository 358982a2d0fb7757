package operating_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// RabbitMQ 4.3.6 closes the connection if it cuts an error text inside a character. That happens
// with one of these names, whatever stands before the name in the text.
var longNames = []string{strings.Repeat("я", 120), "a" + strings.Repeat("я", 120)}

// withAndWithoutAPI runs a test on two new sites.
func withAndWithoutAPI(t *testing.T, test func(*testing.T, *site)) {
	t.Helper()
	t.Run("with the API", func(t *testing.T) {
		t.Parallel()
		test(t, newSmallSite(t))
	})
	t.Run("without the API", func(t *testing.T) {
		t.Parallel()
		test(t, newSmallSite(t, withoutAPI))
	})
}

func TestReplayPassesMissingQueuesWithLongNames(t *testing.T) {
	t.Parallel()
	withAndWithoutAPI(t, func(t *testing.T, s *site) {
		t.Helper()
		s.durableQueue(failedQueue, nil)
		origins := []string{longNames[0], longNames[1], boundQueue}
		s.put(failedQueue, len(origins), func(i int) amqp.Publishing { return failedIn(origins[i], i) })
		result, err := s.operator.ReplayFailed(testwait.Context(t), failedQueue, nil)
		require.NoError(t, err)
		assert.Equal(t, 1, result.Done)
		require.Len(t, result.Errors, len(longNames))
		for _, err := range result.Errors {
			require.ErrorIs(t, err, ladder.ErrUnroutable)
		}
		s.waitForDepth(failedQueue, len(longNames))
		s.waitForDepth(boundQueue, 1)
	})
}

func TestReplayOutlivesAQueueWithALongName(t *testing.T) {
	t.Parallel()
	for _, name := range longNames {
		s := newSmallSite(t, withoutAPI)
		s.durableQueue(name, nil)
		s.durableQueue(failedQueue, nil)
		s.put(failedQueue, moreThanABatch, func(i int) amqp.Publishing { return failedIn(name, i) })
		s.put(failedQueue, 1, func(int) amqp.Publishing { return failedIn(boundQueue, "last") })
		seen := 0
		_, err := s.operator.ReplayFailed(testwait.Context(t), failedQueue, func(*ladder.Delivery) bool {
			seen++
			if seen == moreThanABatch {
				s.do(func(ch *amqp.Channel) error {
					_, err := ch.QueueDelete(name, false, false, false)
					return err
				})
			}
			return true
		})
		require.NoError(t, err)
		s.waitForDepth(boundQueue, 1)
	}
}

func TestInspectionPassesForbiddenQueuesWithLongNames(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	for _, name := range longNames {
		s.durableQueue(name, nil)
	}
	const ascii = `^[ -~]*$`
	s.operator = s.newOperator(func(c *ops.Config) {
		c.Connection = fixture.Patient(s.user(ops.Permissions{Configure: ascii, Write: ascii, Read: ascii}))
		c.FailedQueues = longNames
	})
	s.inspect()
	s.afterStatistics(s.operator, 0)
	s.inspect() // queues with statistics are counted in another step
}

func TestAMissingQueueWithALongNameIsNoLostConnection(t *testing.T) {
	t.Parallel()
	withAndWithoutAPI(t, func(t *testing.T, s *site) {
		t.Helper()
		for _, name := range longNames {
			_, err := s.operator.ScanFailed(testwait.Context(t), name, func(*ladder.Delivery) bool { return true })
			require.Error(t, err)
			require.NotErrorIs(t, err, ladder.ErrNotConnected)
			err = s.operator.Pause(testwait.Context(t), name)
			require.Error(t, err)
			require.NotErrorIs(t, err, ladder.ErrNotConnected)
		}
	})
}

// The operator first looks for the name with the suffix of a failed queue, which is missing.
func TestADeadLetterQueueWithALongNameCanBeRead(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	for _, name := range longNames {
		s.durableQueue(name, nil)
		s.publish("", name, failedIn(boundQueue, 1))
		scan, err := s.operator.ScanFailed(testwait.Context(t), name, func(*ladder.Delivery) bool { return true })
		require.NoError(t, err)
		assert.Equal(t, 1, scan.Read)
	}
}
