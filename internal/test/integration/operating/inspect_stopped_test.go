package operating_test

import (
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

func TestStoppedQueueIsANote(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Unit: time.Hour, Levels: 2})
	assert.Equal(t, new(int64), s.inspect().Stopped)
	fixture.FillStopped(t, s.ladder, s.url, 3)
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(s.ladder.String()+".scan-lock", false, false, true, false, amqp.Table{"x-queue-type": "classic"})
		return err
	})
	report := s.inspect()
	assert.Empty(t, report.Findings)
	assert.Zero(t, report.Waiting)
	assert.Equal(t, new(int64(3)), report.Stopped)
	assert.Regexp(t, "3 stopped messages.*--levels 2 .*stopped list`.*stopped replay`", strings.Join(report.Notes, "\n"))
	report, err := s.operator.Glance(testwait.Context(t))
	require.NoError(t, err)
	assert.Equal(t, new(int64(3)), report.Stopped)
	report, err = s.newOperator(withoutAPI).Survey(testwait.Context(t))
	require.NoError(t, err)
	assert.Nil(t, report.Stopped)
	assert.Contains(t, strings.Join(report.Unseen, "\n"), "stopped messages")

	setPolicy("queues", "stopped$", false, map[string]any{"message-ttl": 3_600_000})(s)
	s.findsSaying(ops.PolicyTTL, "policy harm", "Stopped messages are deleted")
}

func TestStoppedQueueOfASiblingOrARemovedLadder(t *testing.T) {
	t.Parallel()
	old := newSite(t, brokertest.For(t).Broker, ladder.Config{Unit: time.Hour, Levels: 2})
	s := old.beside(ladder.Config{Unit: time.Hour, Levels: 3})
	s.declare()
	fixture.FillStopped(t, old.ladder, s.url, 2)
	report := s.inspect()
	require.Len(t, report.Siblings, 1)
	assert.Equal(t, new(int64), report.Stopped)
	assert.Equal(t, new(int64), report.Siblings[0].Waiting)
	assert.Equal(t, new(int64(2)), report.Siblings[0].Stopped)

	s.do(func(ch *amqp.Channel) error { return old.ladder.Remove(testwait.Context(t), ch, ladder.Force()) })
	assert.Empty(t, s.inspect().Findings)
	old.findsSaying(ops.LadderMissing, "ladder ladder.2x1h", "stopped messages")
	for _, from := range []*site{s, old} {
		assert.Regexp(t, "ladder.2x1h has 2 stopped messages.*--levels 2 .*declare`", strings.Join(from.inspect().Notes, "\n"))
	}
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueuePurge(old.ladder.StoppedQueue(), false)
		return err
	})
	assert.Empty(t, s.inspect().Siblings)
}

func TestStoppedQueueIsRemoved(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(*site) error{
		"by force":        func(s *site) error { return s.operator.RemoveByForce(testwait.Context(s)) },
		"without the API": func(s *site) error { return s.newOperator(withoutAPI).RemoveByForce(testwait.Context(s)) },
		"when empty": func(s *site) error {
			s.do(func(ch *amqp.Channel) error {
				_, err := ch.QueuePurge(s.ladder.StoppedQueue(), false)
				return err
			})
			s.afterStatistics(s.operator, 0, s.ladder.StoppedQueue())
			return s.afterStatistics(s.operator, 0).Remove(testwait.Context(s))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, ladder.Config{Unit: time.Hour, Levels: 2})
			fixture.FillStopped(t, s.ladder, s.url, 2)
			var notEmpty *ladder.NotEmptyError
			require.ErrorAs(t, s.operator.Remove(testwait.Context(t)), &notEmpty)
			assert.Equal(t, map[string]int{s.ladder.StoppedQueue(): 2}, notEmpty.Messages)
			s.healthy()
			require.Contains(t, s.exchanges(), s.ladder.StoppedQueue())

			require.NoError(t, remove(s))
			_, exists, err := s.operator.CountStopped(testwait.Context(t))
			require.NoError(t, err)
			assert.False(t, exists)
			assert.NotContains(t, s.exchanges(), s.ladder.StoppedQueue())
		})
	}
}
