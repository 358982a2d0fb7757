package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/protocol"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
)

// This file tests messages that kill the process, where the seeded scenarios do not.

// A crashLoop is a service whose replicas a supervisor restarts. A message whose ID begins with
// "killer" ends each process that handles it, after a second. Any other takes three seconds.
type crashLoop struct {
	workSite
	claimer *laddertest.Claimer // or nil
	handled map[string]int      // by MessageId; the simulation's lock guards it
}

// start runs a replica until the test ends.
func (l *crashLoop) start(name string) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var running sync.WaitGroup
	l.t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	running.Go(func() {
		for ctx.Err() == nil {
			process := newProcess(name)
			config := l.config
			config.Connection = l.connect(process)
			c, err := ladder.NewConsumer(l.ladder, config)
			if !assert.NoError(l.t, err) {
				return
			}
			alive, end := context.WithCancel(ctx)
			running.Go(func() { _ = c.Run(alive, l.handlerOf(process)) })
			select {
			case <-process.died:
			case <-ctx.Done():
			}
			end()
			time.Sleep(restartDelay)
		}
	})
	time.Sleep(time.Second)
}

func (l *crashLoop) handlerOf(process *client) ladder.Handler {
	handler := func(_ context.Context, d *ladder.Delivery) error {
		time.Sleep(time.Second)
		if strings.HasPrefix(d.MessageId, "killer") {
			l.broker.update(func() { l.kill(process) })
		}
		time.Sleep(2 * time.Second)
		l.whileAlive(process, func() { l.handled[d.MessageId]++ })
		return nil
	}
	if l.claimer == nil {
		return handler
	}
	return middleware.Deduplicate(mortalClaimer{l.claimer, l.simulation, process}, slog.New(slog.DiscardHandler))(handler)
}

// A mortalClaimer is the Claimer of a process. It changes nothing once the process has died.
type mortalClaimer struct {
	claimer *laddertest.Claimer
	*simulation
	process *client
}

func (c mortalClaimer) Claim(ctx context.Context, key, holder string) (first bool, err error) {
	c.whileAlive(c.process, func() { first, err = c.claimer.Claim(ctx, key, holder) })
	return first, err
}

func (c mortalClaimer) Complete(ctx context.Context, key, holder string) (err error) {
	c.whileAlive(c.process, func() { err = c.claimer.Complete(ctx, key, holder) })
	return err
}

func (c mortalClaimer) Release(ctx context.Context, key, holder string) (err error) {
	c.whileAlive(c.process, func() { err = c.claimer.Release(ctx, key, holder) })
	return err
}

func (l *crashLoop) publish(id string) {
	require.NoError(l.t, l.publisher.Publish(l.t.Context(), workQueue, amqp.Publishing{MessageId: id, Body: anyMessage.Body}))
}

// outcome returns the number of crashes, and the IDs in the failed queue.
func (l *crashLoop) outcome() (crashes int, failed []string) {
	l.broker.update(func() {
		crashes = l.checker.crashes
		for _, m := range l.broker.queues[failedQueue].ready {
			failed = append(failed, m.header.messageID)
		}
	})
	return crashes, failed
}

// After each crash, the dead process holds the claims of the killer and its neighbours.
func TestKillerBehindAClaimFails(t *testing.T) {
	t.Parallel()
	for _, lease := range []time.Duration{5 * time.Second, 2 * time.Minute} {
		for _, replicas := range []int{1, 3} {
			t.Run(fmt.Sprintf("lease=%v,replicas=%d", lease, replicas), func(t *testing.T) {
				t.Parallel()
				withWorkSite(t, ladder.Config{}, func(s workSite) {
					const neighbours = 5
					loop := &crashLoop{workSite: s, claimer: &laddertest.Claimer{Lease: lease}, handled: map[string]int{}}
					for i := range replicas {
						loop.start(replicaName(i))
					}
					loop.publish("killer")
					for i := range neighbours {
						loop.publish(fmt.Sprint(i))
					}
					time.Sleep(30 * time.Minute)
					crashes, failed := loop.outcome()
					assert.LessOrEqual(s.t, crashes, maxCrashes)
					assert.Equal(s.t, []string{"killer"}, failed)
					s.broker.update(func() { assert.Len(s.t, loop.handled, neighbours) })
				})
			})
		}
	}
}

// One more crash would fail the good message, and it arrives while a killer has the turn.
func TestSuspectDoesNotFailForAnothersCrash(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		_, stop := s.run(untilInterrupted) // declares the queue
		stop()
		loop := &crashLoop{workSite: s, handled: map[string]int{}}
		loop.publish("killer")
		loop.publish("good")
		s.broker.update(func() {
			for i, m := range s.broker.queues[workQueue].ready {
				m.header.addHeader(wire.HeaderSuspect, protocol.Encode(protocol.FieldBool, true))
				m.redelivered = true
				m.deliveryCount = i + 1
			}
		})
		loop.start(replicaName(0))
		time.Sleep(5 * time.Minute)
		_, failed := loop.outcome()
		assert.Equal(s.t, []string{"killer"}, failed)
		s.broker.update(func() {
			assert.Equal(s.t, map[string]int{"good": 1}, loop.handled)
			var kept []any
			for _, d := range s.checker.deliveries {
				if count, ok := d.header.headers[wire.HeaderInterruptions]; ok {
					kept = append(kept, count)
				}
			}
			// The copy can return while the killer still has the turn, and is then copied again.
			assert.Equal(s.t, []any{int64(1)}, slices.Compact(kept), "each copy keeps one interruption")
		})
	})
}

// A process that dies between a copy and the acknowledgement of its original doubles the message.
// Under a rate limit, a new process gets one message first, and the others in a second subscription.
func TestKillersDoNotMultiplyWhileConfirmsAreSlow(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		const neighbours = 5
		killers := []string{"killer 1", "killer 2", "killer 3", "killer 4", "killer 5"}
		s.config.RateLimit = ladder.Rate{Messages: 2, Per: time.Second}
		s.dyingTime = 5 * time.Second
		s.broker.update(func() { s.broker.version = newVersion })
		_, stop := s.run(untilInterrupted) // declares the queue
		stop()
		loop := &crashLoop{workSite: s, handled: map[string]int{}}
		for _, id := range killers {
			loop.publish(id)
		}
		for i := range neighbours {
			loop.publish(fmt.Sprint(i))
		}
		s.broker.update(func() { s.broker.confirmDelay = 3 * time.Second })
		loop.start(replicaName(0))
		time.Sleep(12 * time.Minute)
		_, failed := loop.outcome()
		assert.ElementsMatch(s.t, killers, failed)
		s.broker.update(func() {
			assert.Zero(s.t, s.broker.backlog())
			assert.Len(s.t, loop.handled, neighbours)
		})
	})
}
