package operating_test

import (
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The broker closes the connection that purges a queue without a leader.
func TestFaultLostEchoesWithoutALeader(t *testing.T) {
	t.Parallel()
	const lost = "ladder.4x10m.echo.lost"
	s, w := newSite(t, brokertest.Controlled(t), fixture.WithHolding(fixture.Slow())), new(fixture.WatchedConnection)
	brokertest.UseHolding(t, s.url)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t)))
	for range 40 {
		s.publish(lost, "", amqp.Publishing{})
	}
	fixture.WaitForCount(t, s.url, lost, 40)
	s.tellMember(lost, "stop")
	defer s.tellMember(lost, "restart")
	p := fixture.Connecting(t, s.ladder, w.Config(s.user(ops.PublisherPermissions(s.ladder, true)), true))
	s.until("messages are held", func() bool {
		held := w.Publish(t, p, time.Hour).Held
		_, names := w.Seen()
		require.Equal(t, []string{"up"}, names, w.Log.String())
		return held
	})
}

// The broker closes the connection that purges a stream, each time.
func TestFaultHarmfulEchoEndsOnlyItsOwnConnection(t *testing.T) {
	t.Parallel()
	const lost = "ladder.4x10m.echo.lost"
	s, w := deployedWithHolding(t, fixture.Slow()), new(fixture.WatchedConnection)
	deleteQueue(lost)(s)
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(lost, true, false, false, false, amqp.Table{"x-queue-type": "stream"})
		return err
	})
	for range 40 {
		s.publish("", lost, amqp.Publishing{})
	}
	fixture.WaitForCount(t, s.url, lost, 40)
	p := fixture.Connecting(t, s.ladder, w.Config(s.url, true))
	require.ErrorContains(t, fixture.Internals.AwaitHolding(testwait.Context(t), p), "purge queue "+lost)
	assert.False(t, w.Publish(t, p, time.Hour).Held)
	_, names := w.Seen()
	assert.Equal(t, []string{"up"}, names)
	assert.Equal(t, 1, w.Fallbacks())
}

func TestFaultSlowEchoDoesNotPostponeARepair(t *testing.T) {
	t.Parallel()
	const echo = "ladder.4x10m.hold-echo"
	s, w := deployedWithHolding(t, fixture.Slow()), new(fixture.WatchedConnection)
	proxy, through := brokertest.Proxied(t, s.url)
	p := fixture.HoldingPublisher(t, s.ladder, w.Config(through, false))
	ch := fixture.ChannelOn(t, s.conn)
	_, err := ch.QueueDeclare("copies", true, false, false, false, nil)
	require.NoError(t, errors.Join(err, ch.QueueBind("copies", "", echo, false, nil)))
	deleteExchange(s.ladder.HoldingQueue("work"))(s)
	require.False(t, w.Publish(t, p, time.Hour).Held)
	s.until("an echo is on its way", func() bool { return fixture.MessagesIn(t, ch, "copies") > 0 })
	proxy.StallBoth()
	time.Sleep(1500 * time.Millisecond) // the fault: it makes the echo slow
	proxy.Pass()
	require.Eventually(t, func() bool { return w.Publish(t, p, time.Hour).Held }, testwait.Limit, 200*time.Millisecond)
}
