package operating_test

import (
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestInspectWithoutStatistics(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s := newSite(t, broker, fixture.Slow()).filtered(omitStatistics)
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "mailer", Arguments: map[string]any{"x-queue-type": "classic"}}))
	report := s.inspect()
	assert.Empty(t, report.Findings)
	assert.Contains(t, fmt.Sprint(report.Unseen), "uptime")
	for range 3 {
		s.publish("", "mailer.failed", amqp.Publishing{})
	}
	s.findsSaying(ops.FailedNotEmpty, "queue mailer.failed", "3 messages")
}

func TestFailedMessagesAreFoundBeforeStatisticsShowThem(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	address, on := doctored(t, broker, rewrite{"/api/queues/", func(answer any) any {
		fields, _ := answer.(map[string]any)
		items, _ := fields["items"].([]any)
		for _, item := range items {
			queue, _ := item.(map[string]any)
			queue["messages"], queue["messages_ready"] = 0, 0
		}
		return answer
	}})
	on.Store(true)
	s := newSite(t, broker, fixture.Slow(classic), func(c *ops.Config) { c.ManagementURL = address })
	queueLike(ladder.FailedQueue(boundQueue), nil)(s)
	s.putFailed(boundQueue, "1")
	assert.Equal(t, []string{"warning failed-not-empty queue inbox.failed"}, headlines(s.inspect()))

	// RabbitMQ 4.3 refuses to count a queue for a user without permission.
	user, least := "counts-"+s.vhost, ops.OperatorPermissions(s.ladder)
	require.NoError(t, broker.AddUser(testwait.Context(t), user, "secret", s.vhost, least.Configure, least.Write, least.Read))
	defer func() { assert.NoError(t, broker.DeleteUser(testwait.Context(t), user)) }()
	restricted := s.beside(fixture.Slow(classic), func(c *ops.Config) {
		c.Connection, c.ManagementURL = fixture.Patient(broker.UserURL(user, "secret", s.vhost)), address
	})
	assert.Empty(t, restricted.inspect().Unseen)
}

func TestFaultCountsIncludeMessagesThatAReaderHolds(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s := newSite(t, broker, fixture.Slow())
	failed, ch := ladder.FailedQueue(boundQueue), fixture.ChannelOn(t, s.conn)
	queueLike(failed, nil)(s)
	for _, queue := range []string{s.ladder.Level(1), s.ladder.ParkingQueue(), failed} {
		s.publish("", queue, amqp.Publishing{})
		_, found, err := ch.Get(queue, false)
		require.NoError(t, err)
		require.True(t, found)
	}
	_, report := s.reports(ops.LevelConsumed, "queue "+s.ladder.Level(1), "1 message")
	assert.Contains(t, headlines(report), "warning failed-not-empty queue "+failed)
	assert.Contains(t, headlines(report), "warning parking-not-empty queue "+s.ladder.ParkingQueue())
	counts := func(o *ops.Operator) []int64 {
		r, err := o.Glance(testwait.Context(t))
		require.NoError(t, err)
		return []int64{r.Waiting, *r.Parking.Ready + r.Parking.Unacknowledged, r.FailedQueues[0].Ready + r.FailedQueues[0].Unacknowledged}
	}
	assert.Equal(t, []int64{1, 1, 1}, counts(s.operator))
	assert.Equal(t, []int64{1, 1, 1}, counts(s.filtered(omitStatistics).operator))
	require.NoError(t, ch.Nack(0, true, true))
	s.waitForDepth(s.ladder.Level(1), 1)
	assert.Equal(t, []int64{1, 1, 1}, counts(s.operator), "none counts twice")
}
