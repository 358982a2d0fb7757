package publishing_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/loadgen"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// Callers of one publisher must not slow each other down. In the benchmark "isolation" they keep
// 0.9 of their rate. These tests require half of that.
const keptRate = 0.45

// isolated is a ladder in which no message is due during a test. Its levels hold messages with
// delays of 1, 2 and 4 hours.
func isolated(t *testing.T) *ladder.Ladder {
	t.Helper()
	return fixture.MustLadder(t, ladder.Config{Name: "isolated", Unit: time.Hour, Levels: 3})
}

// gather starts callers that publish some 18 messages a second each, using the delays in turn.
// Their only deadline is the publisher's Timeout.
func gather(t *testing.T, p *ladder.Publisher, callers int, delays ...time.Duration) *loadgen.Load {
	t.Helper()
	c := loadgen.Start(callers, 55*time.Millisecond, func(i int) error {
		return p.PublishDelayed(context.Background(), "work", delays[i%len(delays)], amqp.Publishing{})
	})
	t.Cleanup(func() { c.End() })
	return c
}

// requireRate compares the callers of a publisher with the same number of callers of another one,
// at the same time. So the result does not depend on how busy the machine is. It then stops those
// of the other publisher.
func requireRate(t *testing.T, others, undisturbed *loadgen.Load) {
	t.Helper()
	const enough = 500 // publishes, which take some seconds
	with, without := others.Confirmed(), undisturbed.Confirmed()
	require.Eventually(t, func() bool { return undisturbed.Confirmed() > without+enough }, 2*testwait.Limit, 10*time.Millisecond)
	with, without = others.Confirmed()-with, undisturbed.Confirmed()-without
	undisturbed.End()
	t.Logf("%d confirmed, and %d for the callers of another publisher", with, without)
	require.GreaterOrEqual(t, float64(with), keptRate*float64(without))
}

// requireUnharmed stops a load and checks that none of its publishes failed.
func requireUnharmed(t *testing.T, c *loadgen.Load) {
	t.Helper()
	slowest, failed := c.End()
	t.Logf("%d confirmed, %d failed, the slowest took %v", c.Confirmed(), len(failed), slowest.Round(time.Millisecond))
	if len(failed) > 0 {
		require.Fail(t, "innocent publishes failed", "%d of them, the first with: %v", len(failed), failed[0])
	}
}

// TestRefusedPublishesDoNotSlowOthers has one caller whose messages the broker refuses. RabbitMQ
// closes the channel each time.
func TestRefusedPublishesDoNotSlowOthers(t *testing.T) {
	t.Parallel()
	l, target := isolated(t), brokertest.VHost(t)
	vhost := fixture.VHostOf(t, target)
	fixture.Declare(t, l, target)
	restricted := fixture.AsUser(t, target, ".*", ".*", ".*")
	for _, exchange := range append(fixture.HoldingExchanges(t, l, target), l.Level(0)) {
		require.NoError(t, brokertest.For(t).Broker.PermitTopics(testwait.Context(t), "user-"+vhost, vhost, exchange, `\.work$`, ".*"))
	}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(restricted)})
	others := gather(t, p, 20, time.Hour, 2*time.Hour)
	undisturbed := gather(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(target)}), 20, time.Hour, 2*time.Hour)

	ctx := testwait.Context(t)
	stop := loadgen.Repeat(time.Second/2, func() {
		assert.ErrorIs(t, p.PublishDelayed(ctx, "forbidden", time.Hour, amqp.Publishing{}), ladder.ErrAccessRefused)
	})
	t.Cleanup(stop)
	requireRate(t, others, undisturbed)
	stop()
	requireUnharmed(t, others)
}

// TestDeletedLevelExchangeFailsNoPublish deletes an exchange once while 300 callers publish. The
// publisher declares it again.
//
// RabbitMQ deletes the bindings of an exchange first, and parks what arrives in between. Each
// confirmed message must therefore be in a level or in the parking queue.
func TestDeletedLevelExchangeFailsNoPublish(t *testing.T) {
	t.Parallel()
	l, url := isolated(t), brokertest.VHost(t)
	brokertest.UseLevels(t, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url), Timeout: testwait.Limit})
	var sent atomic.Int64
	callers := loadgen.Start(300, 10*time.Millisecond, func(i int) error {
		return p.PublishDelayed(context.Background(), "work", time.Hour<<(i%3), amqp.Publishing{MessageId: fmt.Sprint(sent.Add(1))})
	})
	t.Cleanup(func() { callers.End() })
	ch := fixture.OpenChannel(t, url)
	require.Eventually(t, func() bool { return callers.Confirmed() > 600 }, testwait.Limit, 10*time.Millisecond)

	require.NoError(t, ch.ExchangeDelete(l.Level(1), false, false))
	// After its present call, each caller makes one for each of the three levels.
	for range 4 {
		waiting := callers.Waiting()
		require.Eventually(t, func() bool { return waiting() == 0 }, testwait.Limit, 10*time.Millisecond, "a publish hangs while others go on")
	}
	requireUnharmed(t, callers)
	fixture.RequireDeclared(t, l, ch)

	t.Logf("%d parked", fixture.MessagesIn(t, ch, l.ParkingQueue()))
	stored := fixture.Collect(t, ch, l, l.Level(0), l.Level(1), l.Level(2), l.ParkingQueue())
	require.Eventually(t, func() bool { return stored.Different() == callers.Confirmed() }, testwait.Limit, 50*time.Millisecond,
		brokertest.LostOrEarly+"not all of the %d confirmed messages are in a queue", callers.Confirmed())
}

// TestMissingLevelExchangeParksNothing publishes without a pause while an exchange is missing. The
// publisher declares it again, and no message uses it before it has its bindings. A message that is
// published during the deletion would prove nothing: RabbitMQ deletes the bindings first.
func TestMissingLevelExchangeParksNothing(t *testing.T) {
	t.Parallel()
	l, url := isolated(t), brokertest.VHost(t)
	brokertest.UseLevels(t, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	ctx, ch := testwait.Context(t), fixture.OpenChannel(t, url)
	for range 10 {
		require.NoError(t, p.PublishDelayed(ctx, "work", 2*time.Hour, amqp.Publishing{}))
		require.NoError(t, ch.ExchangeDelete(l.Level(1), false, false))
		var confirmed atomic.Int64
		stop := loadgen.Repeat(time.Millisecond/2, func() {
			assert.NoError(t, p.PublishDelayed(ctx, "work", 2*time.Hour, amqp.Publishing{}))
			confirmed.Add(1)
		})
		require.Eventually(t, func() bool { return confirmed.Load() > 0 }, testwait.Limit, time.Millisecond)
		stop()
		require.Zero(t, fixture.MessagesIn(t, ch, l.ParkingQueue()), "a message used the exchange before it had its bindings")
	}
}

// TestDeadQueueDoesNotStopOthers publishes to a level queue or a destination queue that does not
// answer, like one without a leader.
func TestDeadQueueDoesNotStopOthers(t *testing.T) {
	t.Parallel()
	const level = 4 * time.Hour
	for name, c := range map[string]struct {
		delay time.Duration
		known bool
	}{
		"a level that was well before": {level, true},
		// RabbitMQ's channel blocks until a quorum queue has answered its first message.
		"a level from the beginning":         {level, false},
		"a destination that was well before": {0, true},
		"a destination from the beginning":   {0, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			broker := brokertest.Controlled(t)
			l, url := isolated(t), broker.VHost(t)
			ch := fixture.Declare(t, l, url)
			dead := l.Level(2)
			if c.delay == 0 {
				dead = "dead"
				fixture.DeclareBound(t, ch, l, dead, dead)
			}
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Passive: true})
			if c.known {
				require.NoError(t, p.PublishDelayed(testwait.Context(t), "dead", c.delay, amqp.Publishing{}))
			}
			resume := suspendQueue(t, broker, url, dead)
			others := gather(t, p, 10, 0, time.Hour, 2*time.Hour)
			undisturbed := gather(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Passive: true}), 10, 0, time.Hour, 2*time.Hour)

			// RabbitMQ does not read that many for a channel whose queue does not answer.
			short, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			batch := make([]ladder.Message, 600)
			for i := range batch {
				batch[i] = ladder.Message{Destination: "dead", Delay: c.delay}
			}
			require.Error(t, p.PublishBatch(short, batch))
			var unanswered atomic.Int64
			stop := loadgen.Repeat(time.Second/50, func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				assert.Error(t, p.PublishDelayed(ctx, "dead", c.delay, amqp.Publishing{}))
				unanswered.Add(1)
			})
			t.Cleanup(stop)
			require.Eventually(t, func() bool { return unanswered.Load() > 0 }, testwait.Limit, 10*time.Millisecond)
			requireRate(t, others, undisturbed)
			stop()
			requireUnharmed(t, others)
			resume()
			require.NoError(t, p.PublishDelayed(testwait.Context(t), "dead", c.delay, amqp.Publishing{}), "the queue is well again")
			for _, delay := range []time.Duration{0, time.Hour, 2 * time.Hour} {
				require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", delay, amqp.Publishing{}))
			}
		})
	}
}

// TestDeadNeighbourDoesNotStopTheConnection has a dead queue and a busy one on the same channel. If
// the channel went on without a limit, RabbitMQ would stop reading from the whole connection.
func TestDeadNeighbourDoesNotStopTheConnection(t *testing.T) {
	t.Parallel()
	const dead = "dead"
	neighbour := "n"
	for crc32.ChecksumIEEE([]byte(neighbour))%16 != crc32.ChecksumIEEE([]byte(dead))%16 {
		neighbour += "n"
	}
	broker := brokertest.Controlled(t)
	l, url := isolated(t), broker.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, dead, dead)
	fixture.DeclareBound(t, ch, l, neighbour, neighbour)
	proxy, through := brokertest.Proxied(t, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(through), Passive: true})
	require.NoError(t, p.Publish(testwait.Context(t), dead, amqp.Publishing{}))
	proxy.Refuse() // a new connection would hide the fault
	resume := suspendQueue(t, broker, url, dead)

	busy := slices.Repeat([]ladder.Message{{Destination: neighbour}}, 1000)
	require.NoError(t, p.PublishBatch(testwait.Context(t), busy)) // its confirms open the window
	batch := slices.Concat(slices.Repeat([]ladder.Message{{Destination: dead}}, 40), busy)
	ctx, sent := testwait.Context(t), make(chan error, 1)
	go func() { sent <- p.PublishBatch(ctx, batch) }()
	others := gather(t, p, 10, time.Hour)
	require.Eventually(t, func() bool { return others.Confirmed() > 300 }, testwait.Limit, 10*time.Millisecond)
	resume()
	require.NoError(t, <-sent)
	requireUnharmed(t, others)
}

// This test uses amqp091-go alone, and shows the limit that the publisher's windows stay below.
func TestBrokerStopsReadingWhenAChannelHasNoCredit(t *testing.T) {
	t.Parallel()
	const dead, credit = "dead", 400
	broker := brokertest.Controlled(t)
	url := broker.VHost(t)
	conn := fixture.OpenConnection(t, url)
	busy, other := fixture.ChannelOn(t, conn), fixture.ChannelOn(t, conn)
	_, err := busy.QueueDeclare(dead, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	require.NoError(t, busy.Confirm(false))
	publish := func() *amqp.DeferredConfirmation {
		confirm, err := busy.PublishWithDeferredConfirm("", dead, false, false, amqp.Publishing{})
		require.NoError(t, err)
		return confirm
	}
	answers := make(chan error, 1)
	callOnOtherChannel := func() { answers <- other.Qos(0, 0, false) }

	fixture.Receive(t, publish().Done()) // the first message registers the channel with the queue
	resume := suspendQueue(t, broker, url, dead)
	for range credit - 2 {
		publish()
	}
	go callOnOtherChannel()
	require.NoError(t, fixture.Receive(t, answers), "one credit is left")

	publish()
	go callOnOtherChannel()
	assert.Never(t, func() bool { return len(answers) > 0 }, time.Second, 10*time.Millisecond)
	resume()
	require.NoError(t, fixture.Receive(t, answers))
}
