package operating_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// For some seconds, statistics still show messages that a consumer has acknowledged. Remove sees
// messages that are still held, and is not misled by the others.
func TestRemoveSeesWhatIsHeldNow(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Name: "held", Unit: time.Hour, Levels: 2})
	route, err := s.ladder.Route(0, "nobody")
	require.NoError(t, err)
	s.publish(route.Exchange, route.Key, amqp.Publishing{})
	ch, err := s.conn.Channel()
	require.NoError(t, err)
	var raw amqp.Delivery
	s.until("it is parked", func() bool {
		var ok bool
		raw, ok, err = ch.Get(s.ladder.ParkingQueue(), false)
		require.NoError(t, err)
		return ok
	})
	statistics, err := management.New(management.Config{URL: s.broker.ManagementURL()})
	require.NoError(t, err)
	t.Cleanup(statistics.Close)
	s.until("the statistics tell that it is held", func() bool {
		q, err := statistics.Queue(testwait.Context(t), s.vhost, s.ladder.ParkingQueue())
		require.NoError(t, err)
		return q.Held() == 1
	})
	var held *ladder.NotEmptyError
	require.ErrorAs(t, s.afterStatistics(s.operator, 1).Remove(testwait.Context(t)), &held)
	assert.Equal(t, map[string]int{s.ladder.ParkingQueue(): 1}, held.Messages)
	require.NoError(t, raw.Ack(false))
	require.NoError(t, s.operator.Remove(testwait.Context(t)))
}

// Messages that are due for a full queue are held by dead-letter workers, where AMQP does not show
// them.
func TestRemoveLosesNothingThatIsDue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 3, Unit: 100 * time.Millisecond})
	const full, messages = "full", 20
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(full, true, false, false, false, amqp.Table{"x-max-length": int64(1), "x-overflow": "reject-publish"})
		return err
	})
	s.do(func(ch *amqp.Channel) error { return s.ladder.Bind(testwait.Context(t), ch, full, full) })
	publisher := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url)})
	for range messages {
		require.NoError(t, publisher.PublishDelayed(testwait.Context(t), full, 100*time.Millisecond, amqp.Publishing{}))
	}
	s.waitForDepth(full, 1)
	s.waitForDepth(s.ladder.Level(0), 0)

	err := s.newOperator(withoutAPI).Remove(testwait.Context(t))
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	assert.ErrorContains(t, err, "ManagementURL")
	var held *ladder.NotEmptyError
	require.ErrorAs(t, s.operator.Remove(testwait.Context(t)), &held)
	fixture.RequireDeclared(t, s.ladder, fixture.ChannelOn(t, s.conn))
	require.NoError(t, s.operator.RemoveByForce(testwait.Context(t)))
}

// A declaration reports 0 messages for a quorum queue without a leader, and its statistics are from
// before the messages came. A read of it closes the connection, and so fails the reads of other queues.
func TestFaultRemoveKeepsAQueueWithoutALeader(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.Controlled(t), fixture.Slow())
	level := s.ladder.Level(3)
	s.until("the level has statistics", func() bool { return s.inspect().Levels[3].DeadLettering != nil })
	s.fill(3, 2*time.Hour, 2*time.Hour+time.Minute)
	s.tellMember(level, "stop")
	for range 10 { // chance decides which read fails first
		err := s.operator.Remove(testwait.Context(t))
		require.Error(t, err, brokertest.LostOrEarly)
		assert.ErrorContains(t, err, level+" does not answer")
	}
	s.tellMember(level, "restart")
	fixture.WaitForCount(t, s.url, level, 3)
}

// A lost connection may still hold a message that it has read, and no other connection can count that.
func TestFaultRemoveDeletesNothingAfterALostConnection(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.Traffic()
	proxy.SpoilAt(s.ladder.Level(3))
	o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(through) })
	require.ErrorIs(t, o.Remove(testwait.Context(t)), ladder.ErrNotConnected)
	fixture.RequireDeclared(t, s.ladder, fixture.ChannelOn(t, s.conn))
	require.NoError(t, s.afterStatistics(o, 0).Remove(testwait.Context(t)), "only the first connection was lost")
}

func TestFaultRemoveWithoutReadPermission(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow(classic))
	url := fixture.AsUser(t, s.url, ".*", "^$", "^$")
	o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(url) })
	require.NoError(t, s.afterStatistics(o, 0).Remove(testwait.Context(t)))
	fixture.RequireGone(t, s.ladder, s.url)
}

// RabbitMQ reports 0 messages for a quorum queue that does not answer within 250 ms.
func TestFaultRemoveKeepsTheMessagesOfASlowQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.Controlled(t), fixture.Slow())
	level := s.ladder.Level(3)
	s.fill(3, 2*time.Hour, 2*time.Hour+time.Minute)
	ch := fixture.OpenChannel(t, s.url)
	// The broker resumes the queue, because a second command can take longer than a read waits.
	s.withMember(level, "sys:suspend(Member), timer:apply_after(5000, sys, resume, [Member])")
	var notEmpty *ladder.NotEmptyError
	require.ErrorAs(t, fixture.Internals.RemoveIfEmpty(testwait.Context(t), s.ladder, ch), &notEmpty)
	assert.Equal(t, map[string]int{level: 3}, notEmpty.Messages)
	fixture.WaitForCount(t, s.url, level, 3)
}
