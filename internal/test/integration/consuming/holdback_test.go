package consuming_test

import (
	"context"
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
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
)

var (
	errUnavailable = ladder.Unavailable(fixture.ErrTest)
	errForAnHour   = ladder.UnavailableFor(fixture.ErrTest, time.Hour)
)

// TestHoldingBackOftenLosesNothing holds back again and again while all messages are prefetched. A
// consumer that requeued them would exceed the delivery limit.
func TestHoldingBackOftenLosesNothing(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		arguments amqp.Table
		passive   bool
	}{
		"quorum":        {arguments: strict()},
		"classic":       {},
		"passive":       {strict(), true},
		"single active": {arguments: strict(singleActive)},
		"auto-delete":   {arguments: amqp.Table{"auto-delete": true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newService(t, brokertest.VHost(t), c.arguments)
			var calls atomic.Int64
			s.answers(func() error {
				if n := calls.Add(1); n%25 == 0 && n <= 100 {
					return ladder.UnavailableFor(fixture.ErrTest, 300*time.Millisecond)
				}
				return nil
			})
			_, stop := s.start("a", ladder.ConsumerConfig{Prefetch: 1000, Concurrency: 1, Passive: c.passive})
			s.send(150)
			s.awaitAll()
			require.NoError(t, stop())
			s.assertUndisturbed()
			assert.Len(t, s.list(), 154)
			assert.Equal(t, 4, s.logged("consumer holds back"))
			assert.Equal(t, 4, s.logged("no longer holds back"))
		})
	}
}

func TestMessagesStayInTheirQueueWhileTheConsumerHoldsBack(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp.Table{"quorum": strict(), "classic": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newService(t, brokertest.VHost(t), arguments)
			s.fails(errForAnHour)
			s.send(100)
			proxy, through := brokertest.Proxied(t, s.url)
			c, stop := s.start("a", ladder.ConsumerConfig{Connection: fixture.Patient(through), Concurrency: 1, Prefetch: 50})
			s.awaitCalls(1)
			s.awaitConsumers("work", 0)
			fixture.WaitForCount(t, s.url, "work", 100) // the first one too: this ladder's delays are short
			require.NoError(t, c.Healthy())

			proxy.Refuse()
			proxy.Cut()
			require.Eventually(t, func() bool { return c.Healthy() != nil }, testwait.Limit, 10*time.Millisecond)
			proxy.Pass()
			require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 10*time.Millisecond)
			s.awaitConsumers("work", 0)

			require.NoError(t, stop())
			assert.Len(t, s.list(), 1)
			assert.Equal(t, 1, s.logged("no longer holds back"))
			s.fails(nil)
			s.start("b", ladder.ConsumerConfig{})
			s.awaitAll()
		})
	}
}

func TestHoldingBackNoticesADeletedQueue(t *testing.T) {
	t.Parallel()
	s := &service{t: t, ladder: fixture.Small(t), url: brokertest.VHost(t)}
	s.fails(errForAnHour)
	s.start("a", ladder.ConsumerConfig{Concurrency: 1})
	s.send(5)
	s.awaitCalls(1)
	s.awaitConsumers("work", 0)
	_, err := fixture.OpenChannel(t, s.url).QueueDelete("work", false, false, false)
	require.NoError(t, err)
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return hasQueue(t, s.url, "work") }))
	assert.Len(t, s.list(), 1)
}

// TestSingleActiveConsumerKeepsItsQueueWhileItHoldsBack makes the consumer put its messages back
// several times a second.
func TestSingleActiveConsumerKeepsItsQueueWhileItHoldsBack(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp.Table{
		"quorum":  {singleActive: true, "x-queue-type": "quorum", "x-delivery-limit": int64(3)}, // the shutdown counts
		"classic": {singleActive: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := brokertest.For(t).Broker.Version()
			if name == "classic" && (version.Before(v, 3, 10, 13) || version.AtLeast(v, 3, 11, 0) && version.Before(v, 3, 11, 5)) {
				t.Skipf("on RabbitMQ %s, a publish right after basic.cancel can crash this queue (rabbitmq-server#5460)", v)
			}
			s := newService(t, brokertest.VHost(t), arguments)
			s.fails(errUnavailable)
			s.longestWait = 300 * time.Millisecond
			_, stop := s.start("a", ladder.ConsumerConfig{Concurrency: 1, Prefetch: 10})
			s.start("b", ladder.ConsumerConfig{})
			s.send(30)
			s.awaitCalls(7) // two probes, after three seconds
			assert.False(t, slices.ContainsFunc(s.list(), func(c call) bool { return c.replica == "b" }))
			s.fails(nil)
			require.NoError(t, stop())
			s.awaitAll()
			s.assertUndisturbed()
		})
	}
}

// TestFaultGateAndTheBrokersTimeout keeps messages waiting for much longer than consumer_timeout.
func TestFaultGateAndTheBrokersTimeout(t *testing.T) {
	broker := brokertest.Controlled(t)
	setConsumerTimeout(t, broker, 4*time.Second)
	var held, slow []*service
	for _, passive := range []bool{false, true} {
		s := newService(t, broker.VHost(t), strict())
		s.fails(errUnavailable)
		s.start("a", ladder.ConsumerConfig{Prefetch: 1000, Passive: passive})
		s.send(100)
		held = append(held, s)
		s = newService(t, broker.VHost(t), strict())
		s.start("a", ladder.ConsumerConfig{Prefetch: 1000, Passive: passive, RateLimit: ladder.Rate{Messages: 1, Per: 7 * time.Second}})
		s.send(3)
		slow = append(slow, s)
	}
	for _, s := range slow {
		s.awaitAll()
		s.assertUndisturbed()
	}
	for _, s := range held {
		s.fails(nil)
	}
	for _, s := range held {
		s.awaitAll()
		s.assertUndisturbed()
	}
}

// TestFaultLongOutageWithThreeReplicas has an outage of 20 s, with a policy that gives up after 6 s.
// One replica dies in the middle of a probe.
func TestFaultLongOutageWithThreeReplicas(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(3)})
	s.ladder = fixture.FaultLadder(t)
	s.fails(errUnavailable)
	policy := ladder.FixedSteps{time.Second, time.Second, 2 * time.Second, 2 * time.Second}
	var replicas []*ladder.Consumer
	for _, name := range []string{"a", "b"} {
		c, _ := s.start(name, ladder.ConsumerConfig{Retry: policy})
		replicas = append(replicas, c)
	}
	proxy, through := brokertest.Proxied(t, s.url)
	doomed, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: fixture.Patient(through), Queue: "work", Retry: policy})
	require.NoError(t, err)
	var killed atomic.Bool
	began := time.Now()
	fixture.StartConsumer(t, doomed, func(ctx context.Context, d *ladder.Delivery) error {
		if time.Since(began) > 5*time.Second {
			proxy.Refuse()
			proxy.Cut()
			killed.Store(true)
		}
		return s.handler("c")(ctx, d)
	})
	for time.Since(began) < 20*time.Second || !killed.Load() {
		require.Less(t, time.Since(began), testwait.Limit)
		s.send(20)
		time.Sleep(500 * time.Millisecond)
		for _, c := range replicas {
			require.NoError(t, c.Healthy())
		}
	}
	during := len(s.list())
	s.fails(nil)
	s.awaitAll()
	t.Logf("%d messages, %d calls during the outage", s.sent, during)
	assert.Less(t, during, 100)
	assert.Zero(t, fixture.MessageCount(t, s.url, "work.failed"))
	s.assertUndisturbed()
	assert.Equal(t, 2, s.logged("consumer holds back"))
}

// TestSingleActiveConsumerGoesOnAfterAHold has handlers that use up the prefetch of its rate.
func TestSingleActiveConsumerGoesOnAfterAHold(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), strict(singleActive))
	var calls atomic.Int64
	s.answers(func() error {
		if calls.Add(1) == 1 {
			return ladder.UnavailableFor(fixture.ErrTest, 500*time.Millisecond)
		}
		time.Sleep(700 * time.Millisecond)
		return nil
	})
	s.start("a", ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 2}})
	s.send(5)
	s.awaitAll()
	s.assertUndisturbed()
}

// TestShortHoldPutsNothingBack has a single active consumer whose prefetch lasts longer than
// messages may wait at the gate. Only the time at the gate counts.
func TestShortHoldPutsNothingBack(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), strict(singleActive))
	var calls atomic.Int64
	s.answers(func() error {
		if calls.Add(1) == 1 {
			return ladder.UnavailableFor(fixture.ErrTest, 50*time.Millisecond)
		}
		time.Sleep(200 * time.Millisecond)
		return nil
	})
	s.longestWait = 3 * time.Second
	s.send(20)
	s.start("a", ladder.ConsumerConfig{Concurrency: 1, Prefetch: 20})
	s.awaitAll()
	for _, c := range s.list() {
		assert.False(t, c.id != "0" && (c.copied || c.requeued), "message %s", c.id)
	}
}

// TestHoldingBackKeepsATemporaryQueueOfAnyName has a name for which the consumer cannot learn the
// queue's arguments.
func TestHoldingBackKeepsATemporaryQueueOfAnyName(t *testing.T) {
	t.Parallel()
	const queue, messages = "aufträge", 30
	url := brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare(queue, true, true, false, false, nil)
	require.NoError(t, err)
	for range messages {
		require.NoError(t, ch.Publish("", queue, true, false, amqp.Publishing{}))
	}
	var calls atomic.Int64
	fixture.Start(t, fixture.Small(t), ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, Concurrency: 1}, func(context.Context, *ladder.Delivery) error {
		if calls.Add(1) == 1 {
			return ladder.UnavailableFor(fixture.ErrTest, time.Second)
		}
		return nil
	})
	require.Eventually(t, func() bool { return calls.Load() > messages }, testwait.Limit, 10*time.Millisecond, brokertest.LostOrEarly)
}
