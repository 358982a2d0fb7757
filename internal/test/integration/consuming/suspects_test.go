package consuming_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops"
)

const killer = "killer"

var goodMessages = []string{"a", "b", "c", "d"}

// A crashingService consumes a quorum queue that has a killer amid goodMessages.
type crashingService struct {
	t       *testing.T
	ladder  *ladder.Ladder
	url     string
	channel *amqp.Channel

	mu      sync.Mutex
	handled map[string]bool
}

func newCrashingService(t *testing.T, routingKey string, arguments amqp.Table) *crashingService {
	t.Helper()
	s := &crashingService{t: t, ladder: fixture.Small(t), url: brokertest.VHost(t), handled: map[string]bool{}}
	brokertest.UseLevels(t, s.url) // the stand-in for holding queues rejects messages, which clears a suspect
	s.channel = fixture.OpenChannel(t, s.url)
	arguments["x-queue-type"] = "quorum"
	_, err := s.channel.QueueDeclare("work", true, false, false, false, arguments)
	require.NoError(t, err)
	require.NoError(t, s.channel.QueueBind("work", routingKey, "amq.topic", false, nil))
	ids := slices.Insert(slices.Clone(goodMessages), 2, killer)
	for _, id := range ids {
		require.NoError(t, s.channel.Publish("amq.topic", routingKey, true, false, amqp.Publishing{MessageId: id}))
	}
	fixture.WaitForCount(t, s.url, "work", len(ids))
	return s
}

// bindDeadLetters declares the queue "dead".
func (s *crashingService) bindDeadLetters(exchange, key string) {
	s.t.Helper()
	_, err := s.channel.QueueDeclare("dead", true, false, false, false, nil)
	require.NoError(s.t, err)
	require.NoError(s.t, s.channel.QueueBind("dead", key, exchange, false, nil))
}

func (s *crashingService) handle(ctx context.Context, d *ladder.Delivery) error {
	assert.NotContains(s.t, d.Headers, wire.HeaderSuspect)
	assert.Equal(s.t, 1, d.Attempt)
	if err := await.Sleep(ctx, 200*time.Millisecond); err != nil { // a crash ends the others amid their work
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handled[d.MessageId] = true
	return nil
}

func (s *crashingService) hasHandledTheOthers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Equal(goodMessages, slices.Sorted(maps.Keys(s.handled)))
}

// superviseUntilIn starts one process after the other, until the killer is in a queue and all other
// messages are handled. A process is a Connection that the killer cuts off for good.
func (s *crashingService) superviseUntilIn(queue string) (crashes int) {
	s.t.Helper()
	for ; crashes <= 20; crashes++ {
		proxy, through := brokertest.Proxied(s.t, s.url)
		ready := make(chan struct{})
		alive, die := context.WithCancel(s.t.Context())
		config := ladder.ConsumerConfig{Connection: fixture.ConnectionTo(through), Queue: "work", ShutdownTimeout: time.Second}
		stop := fixture.Start(s.t, s.ladder, config, func(ctx context.Context, d *ladder.Delivery) error {
			<-ready
			if d.MessageId != killer {
				return s.handle(ctx, d)
			}
			assert.NoError(s.t, proxy.Close())
			die()
			<-ctx.Done()
			return ctx.Err()
		})
		close(ready)
		require.True(s.t, testwait.Poll(testwait.Limit, func() bool {
			return alive.Err() != nil || s.hasHandledTheOthers() && fixture.MessagesIn(s.t, s.channel, queue) > 0
		}))
		survived := alive.Err() == nil
		_ = stop() // the error of a dead process means nothing
		if survived {
			break
		}
	}
	return crashes
}

// replay checks that the killer starts anew after a replay.
func (s *crashingService) replay() {
	s.t.Helper()
	o, err := ops.New(ops.Config{Ladder: s.ladder, Connection: fixture.Patient(s.url), AllowUnseenPolicies: true})
	require.NoError(s.t, err)
	defer o.Close()
	result, err := o.ReplayFailed(testwait.Context(s.t), "work", nil)
	require.NoError(s.t, err)
	require.Equal(s.t, 1, result.Done)
	fixture.WaitForCount(s.t, s.url, "work", 1)
	replayed, _, err := s.channel.Get("work", true)
	require.NoError(s.t, err)
	assert.Equal(s.t, killer, replayed.MessageId)
	assert.NotContains(s.t, replayed.Headers, wire.HeaderSuspect)
	assert.False(s.t, replayed.Redelivered)
}

func TestMessageThatKillsIsAloneInTheFailedQueue(t *testing.T) {
	t.Parallel()
	s := newCrashingService(t, "order.paid", amqp.Table{})
	assert.Equal(t, 8, s.superviseUntilIn("work.failed"))
	failed, found, err := s.channel.Get("work.failed", false)
	require.NoError(t, err)
	require.True(t, found)
	assert.Contains(t, s.ladder.ParseDelivery(failed).Failure.Reason, "seems to kill the process, which has ended at least 8 times")
	require.NoError(t, failed.Nack(false, true))
	fixture.WaitForCount(t, s.url, "work.failed", 1)
	s.replay()
}

func TestMessageThatKillsMeetsTheLimitOfItsQueue(t *testing.T) {
	t.Parallel()
	const limit = 3
	t.Run("into the failed queue", func(t *testing.T) {
		t.Parallel()
		s := newCrashingService(t, "order.paid", amqp.Table{"x-delivery-limit": limit, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work.failed"})
		assert.Equal(t, limit+1, s.superviseUntilIn("work.failed"))
		s.replay()
	})
	t.Run("by a lost key into a fanout exchange", func(t *testing.T) {
		t.Parallel()
		s := newCrashingService(t, "order.*", amqp.Table{"x-delivery-limit": limit, "x-dead-letter-exchange": "amq.fanout"})
		s.bindDeadLetters("amq.fanout", "")
		assert.Equal(t, limit+1, s.superviseUntilIn("dead"))
		fixture.WaitForCount(t, s.url, "work.failed", 1)
	})
	// A copy can't carry a key with the word "*" through the ladder, so no dead letter would arrive.
	for key, queue := range map[string]string{"order.paid": "dead", "order.*": "work.failed"} {
		t.Run(fmt.Sprint("by the key ", key), func(t *testing.T) {
			t.Parallel()
			s := newCrashingService(t, key, amqp.Table{"x-delivery-limit": limit, "x-dead-letter-exchange": "amq.direct"})
			s.bindDeadLetters("amq.direct", key)
			assert.Equal(t, limit+1, s.superviseUntilIn(queue))
			assert.Equal(t, killer, fixture.FailedMessages(t, s.ladder, s.url, queue, 1)[0].MessageId)
		})
	}
}

// The program makes a new consumer after each cut, so only its Connection can remember the cuts.
func TestCutsFailNoMessage(t *testing.T) {
	t.Parallel()
	const limit = 4
	s := newCrashingService(t, "order.paid", amqp.Table{"x-delivery-limit": limit})
	proxy, through := brokertest.Proxied(t, s.url)
	config := ladder.ConsumerConfig{Connection: fixture.ConnectionTo(through), Queue: "work"}
	for range 2 * limit {
		var mu sync.Mutex
		running := map[string]<-chan struct{}{}
		stop := fixture.Start(t, s.ladder, config, func(ctx context.Context, d *ladder.Delivery) error {
			mu.Lock()
			running[d.MessageId] = ctx.Done()
			mu.Unlock()
			<-ctx.Done()
			return ctx.Err()
		})
		require.Eventually(t, func() bool {
			mu.Lock()
			defer mu.Unlock()
			return len(running) == len(goodMessages)+1
		}, testwait.Limit, 10*time.Millisecond)
		mu.Lock()
		handlerEnds := running[killer]
		mu.Unlock()
		proxy.Refuse()
		proxy.Cut()
		<-handlerEnds
		require.NoError(t, stop())
		proxy.Pass()
	}
	fixture.Start(t, s.ladder, config, func(ctx context.Context, d *ladder.Delivery) error {
		if d.MessageId == killer {
			return nil
		}
		return s.handle(ctx, d)
	})
	require.Eventually(t, s.hasHandledTheOthers, testwait.Limit, 10*time.Millisecond)
	assert.Zero(t, fixture.MessagesIn(t, s.channel, "work.failed"))
}
