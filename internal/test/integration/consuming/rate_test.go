package consuming_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func (s *service) roster() string { return entry.Of(s.ladder.String(), "work").Roster() }

// subscriptions returns how many subscriptions have delivered messages.
func (s *service) subscriptions() (n int) {
	for _, c := range s.list() {
		if c.tag == 1 {
			n++
		}
	}
	return n
}

// assertInOrder checks that the messages came one after another, straight from their queue.
func (s *service) assertInOrder() {
	s.t.Helper()
	for i, c := range s.list() {
		assert.Equal(s.t, fmt.Sprint(i), c.id)
		assert.False(s.t, c.requeued || c.copied, "message %s", c.id)
	}
}

func TestOneMessageAnHour(t *testing.T) {
	t.Parallel()
	for _, passive := range []bool{false, true} {
		t.Run(fmt.Sprint("passive ", passive), func(t *testing.T) {
			t.Parallel()
			s := newService(t, brokertest.VHost(t), strict())
			c, stop := s.start("a", ladder.ConsumerConfig{Prefetch: 100, Passive: passive, RateLimit: ladder.Rate{Messages: 1, Per: time.Hour}})
			s.send(20)
			s.awaitCalls(1)
			s.awaitConsumers("work", 0)
			s.awaitConsumers(s.roster(), 1)
			fixture.WaitForCount(t, s.url, "work", 19)
			require.NoError(t, c.Healthy())
			require.NoError(t, stop())
			require.Len(t, s.list(), 1)

			s.start("b", ladder.ConsumerConfig{Concurrency: 1})
			s.awaitAll()
			s.assertInOrder()
			s.assertUndisturbed()
		})
	}
}

func TestTemporaryQueueSurvivesASlowRate(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp.Table{
		"auto-delete": {"auto-delete": true},
		"expires":     {"x-queue-type": "quorum", "x-delivery-limit": int64(1), "x-expires": time.Minute.Milliseconds()},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newService(t, brokertest.VHost(t), arguments)
			s.longestWait = 300 * time.Millisecond
			s.start("a", ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 1, Per: 4 * time.Second}})
			s.send(2)
			s.awaitCalls(1)
			s.awaitConsumers("work", 1)
			s.awaitAll()
			s.assertUndisturbed()
		})
	}
}

// TestRateLimitWaitsForAChannel has a connection without a channel for a further subscription.
func TestRateLimitWaitsForAChannel(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), strict())
	s.answers(func() error { time.Sleep(1500 * time.Millisecond); return nil })
	s.start("a", ladder.ConsumerConfig{Connection: fixture.Patient(s.url + "?channel_max=3"), RateLimit: ladder.Rate{Messages: 2}})
	s.send(4)
	s.awaitAll()
	s.assertUndisturbed()
}

// TestPassiveConsumerKeepsAnAutoDeleteQueue has a consumer that can only see the queue's type.
func TestPassiveConsumerKeepsAnAutoDeleteQueue(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), amqp.Table{"auto-delete": true})
	require.NoError(t, s.ladder.Bind(testwait.Context(t), fixture.Declare(t, s.ladder, s.url), "work", s.ladder.RetryDestination("work")))
	s.longestWait = 300 * time.Millisecond
	s.send(2)
	s.start("a", ladder.ConsumerConfig{Passive: true, RateLimit: ladder.Rate{Messages: 1, Per: 4 * time.Second}})
	s.awaitAll()
	assert.False(t, slices.ContainsFunc(s.list(), func(c call) bool { return c.copied }))
	s.assertUndisturbed()
}

// TestSlowHandlersDoNotLowerTheRate needs more handlers at a time than one subscription prefetches.
func TestSlowHandlersDoNotLowerTheRate(t *testing.T) {
	t.Parallel()
	for _, passive := range []bool{false, true} {
		t.Run(fmt.Sprint("passive ", passive), func(t *testing.T) {
			t.Parallel()
			s := newService(t, brokertest.VHost(t), strict())
			release := make(chan struct{})
			s.answers(func() error { <-release; return nil })
			_, stop := s.start("a", ladder.ConsumerConfig{Concurrency: 35, Passive: passive, RateLimit: ladder.Rate{Messages: 10}})
			s.send(45)
			s.awaitCalls(35)
			assert.LessOrEqual(t, s.subscriptions(), 2, "each needs a channel")
			close(release)
			s.awaitAll()
			require.NoError(t, stop())
			assert.Equal(t, 35, s.most)
			assert.False(t, slices.ContainsFunc(s.list(), func(c call) bool { return c.requeued || c.copied }))
			s.assertUndisturbed()
			assert.Zero(t, fixture.MessageCount(t, s.url, "work"))
		})
	}
}

func TestSingleActiveConsumerHasTheWholeRate(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp.Table{"quorum": strict(singleActive), "classic": {singleActive: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newService(t, brokertest.VHost(t), arguments)
			release := make(chan struct{})
			s.answers(func() error { <-release; return nil })
			for _, name := range []string{"a", "b", "c"} {
				s.start(name, ladder.ConsumerConfig{Concurrency: 25, RateLimit: ladder.Rate{Messages: 10}})
			}
			s.send(30)
			s.awaitCalls(25) // more than the turns of a second
			close(release)
			s.awaitAll()
			s.awaitConsumers(s.roster(), 1)
			assert.Equal(t, 1, s.subscriptions())
			assert.False(t, slices.ContainsFunc(s.list(), func(c call) bool { return c.replica != "a" }))
		})
	}
}

// TestFaultLongSingleActiveConsumersAtASlowRate has replicas that subscribe for each message, and
// handlers that take longer than the time between two turns.
func TestFaultLongSingleActiveConsumersAtASlowRate(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp.Table{"quorum": strict(singleActive), "classic": {singleActive: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newService(t, brokertest.VHost(t), arguments)
			s.answers(func() error { time.Sleep(4 * time.Second); return nil })
			for _, name := range []string{"a", "b"} {
				s.start(name, ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 1, Per: 3100 * time.Millisecond}})
			}
			s.send(5)
			s.awaitAll()
			assert.Equal(t, 1, s.most)
			s.assertInOrder()
			s.assertUndisturbed()
		})
	}
}

func TestRateLimitOutlastsItsRosterAndItsConnection(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), nil)
	proxy, through := brokertest.Proxied(t, s.url)
	c, _ := s.start("a", ladder.ConsumerConfig{Connection: fixture.Patient(through), RateLimit: ladder.Rate{Messages: 20}})
	s.send(60)
	s.awaitCalls(5)
	_, err := fixture.OpenChannel(t, s.url).QueueDelete(s.roster(), false, false, false)
	require.NoError(t, err)
	s.awaitCalls(len(s.list()) + 5)
	proxy.Cut()
	s.awaitAll()
	require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 10*time.Millisecond)
}

func TestConsumerWithoutAShareIsNotHealthy(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), strict())
	c, _ := s.start("a", ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 20}})
	ch := fixture.OpenChannel(t, s.url)
	_, err := ch.QueueDelete(s.roster(), false, false, false)
	require.NoError(t, err)
	_, err = ch.QueueDeclare(s.roster(), true, false, false, false, nil) // not the consumer's arguments
	require.NoError(t, err)
	s.send(10)
	waitUntilUnhealthy(t, c, "count the consumers that share the RateLimit")
	assert.Len(t, s.list(), 1)
	_, err = ch.QueueDelete(s.roster(), false, false, false)
	require.NoError(t, err)
	s.awaitAll()
	require.NoError(t, c.Healthy())
	assert.Equal(t, 1, s.logged("does not know its share"))
}

// TestFaultReplicasShareTheRate goes from one replica to five and then to two, under a backlog.
func TestFaultReplicasShareTheRate(t *testing.T) {
	t.Parallel()
	const limit, window = 20, 10 * time.Second
	s := newService(t, brokertest.VHost(t), amqp.Table{"x-queue-type": "quorum"})
	s.send(3000)
	config := ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: limit}}
	between := func(calls []call, from, to time.Time) []call {
		return slices.DeleteFunc(slices.Clone(calls), func(c call) bool { return c.at.Before(from) || !c.at.Before(to) })
	}
	// reach waits for ten seconds in which so many replicas have used 0.9 of the rate.
	reach := func(replicas int) {
		began := time.Now()
		s.until(fmt.Sprint(replicas, " replicas reach the rate"), func() bool {
			now := time.Now()
			last := between(s.calls, now.Add(-window), now)
			if now.Sub(began) < window || len(last) < limit*9 || replicasIn(last) != replicas {
				return false
			}
			t.Logf("%d replicas: %d messages in ten seconds, after %v", replicas, len(last), now.Sub(began).Round(time.Second))
			return true
		})
	}
	s.start("a", config)
	reach(1)
	s.start("b", config)
	var stops []func() error
	for _, name := range []string{"c", "d", "e"} {
		_, stop := s.start(name, config)
		stops = append(stops, stop)
	}
	reach(5)
	for _, stop := range stops {
		require.NoError(t, stop())
	}
	reach(2)

	calls, most := s.list(), 0
	for _, first := range calls {
		within := between(calls, first.at, first.at.Add(window))
		require.LessOrEqual(t, len(within), limit*10+replicasIn(within), "from %v", first.at.Sub(calls[0].at))
		most = max(most, len(within))
	}
	t.Logf("at most %d messages in ten seconds", most)
	assert.False(t, slices.ContainsFunc(calls, func(c call) bool { return c.copied }), "a message went through the ladder")
	s.assertUndisturbed()
}

func replicasIn(calls []call) int {
	seen := map[string]bool{}
	for _, c := range calls {
		seen[c.replica] = true
	}
	return len(seen)
}

func TestExpirationSurvivesARetry(t *testing.T) {
	t.Parallel()
	s := newService(t, brokertest.VHost(t), strict())
	s.fails(ladder.RetryAfter(100 * time.Millisecond))
	s.start("a", ladder.ConsumerConfig{MaxAge: time.Hour})
	// Its minute is over in about two seconds, although the broker counts it from now.
	sent := time.Now().Add(2*time.Second - time.Minute).Truncate(time.Second)
	require.NoError(t, fixture.OpenChannel(t, s.url).Publish("", "work", true, false, amqp.Publishing{Expiration: "60000", Timestamp: sent}))
	d := fixture.FailedMessages(t, s.ladder, s.url, "work.failed", 1)[0]
	assert.Contains(t, d.Failure.Reason, "ladder: message is too old: its publisher's Expiration ended")
	assert.WithinDuration(t, sent, d.FirstDue, 0)
	assert.WithinDuration(t, sent.Add(time.Minute), d.Expires, 0)
	assert.False(t, d.Failure.Last.Before(d.Expires))
}
