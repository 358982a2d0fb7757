package sim_test

import (
	"cmp"
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests promises of a consumer that the seeded scenarios do not check, or only by chance.

// A workSite is a publisher for the work queue, and the configuration of a consumer of that queue.
type workSite struct {
	*simulation
	publisher *ladder.Publisher
	config    ladder.ConsumerConfig
}

func withWorkSite(t *testing.T, config ladder.Config, test func(workSite)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := workSite{simulation: newSimulation(t, &scenario{version: oldVersion, messages: []plannedMessage{{name: "any"}}}, new(history))}
		t.Cleanup(func() { time.Sleep(stallLimit) })
		s.checker.publishing(s.messages[0])
		var err error
		config.Levels = cmp.Or(config.Levels, levels)
		s.ladder, err = ladder.New(config)
		require.NoError(t, err)
		s.publisher, _ = s.readyPublisher()
		s.config = ladder.ConsumerConfig{Connection: s.connect(&client{name: "consumer"}), Queue: workQueue, Destinations: []string{workQueue}}
		test(s)
	})
}

// run returns when the consumer is ready. stop returns when Run has, and is called after the test.
func (s workSite) run(handler ladder.Handler) (c *ladder.Consumer, stop func()) {
	c, err := ladder.NewConsumer(s.ladder, s.config)
	require.NoError(s.t, err)
	ctx, cancel := context.WithCancel(s.t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		assert.NoError(s.t, c.Run(ctx, handler))
	}()
	stop = func() { cancel(); <-ended }
	s.t.Cleanup(stop)
	select {
	case <-c.Ready():
	case <-ended:
		s.t.FailNow()
	case <-time.After(stallLimit):
		require.FailNow(s.t, "the consumer does not get ready", "%v", c.Healthy())
	}
	return c, stop
}

// send publishes n messages without a delay, and waits until nothing more happens at this instant.
func (s workSite) send(n int) {
	for range n {
		require.NoError(s.t, s.publisher.Publish(s.t.Context(), workQueue, anyMessage))
	}
	synctest.Wait()
}

// sendCounted declares the work queue, and adds n messages that have a delivery count already.
func (s workSite) sendCounted(n, count int) {
	var declared bool
	s.broker.update(func() { declared = s.broker.queues[workQueue] != nil })
	if !declared {
		_, stop := s.run(untilInterrupted)
		stop()
	}
	s.broker.update(func() { s.broker.initialCount = count })
	s.send(n)
}

// countRequeued returns how often a message with at least this count has gone back into its queue.
func (s workSite) countRequeued(count int) (n int) {
	s.broker.update(func() {
		for _, d := range s.checker.deliveries {
			if !d.requeuedAt.IsZero() && d.deliveryCount >= count {
				n++
			}
		}
	})
	return n
}

// count returns the numbers of ready and unacknowledged messages in the work queue.
func (s workSite) count() (ready, unacked int) {
	synctest.Wait()
	s.broker.update(func() { ready, unacked = len(s.broker.queues[workQueue].ready), s.broker.queues[workQueue].unacked })
	return ready, unacked
}

func untilInterrupted(ctx context.Context, _ *ladder.Delivery) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestLostConnectionUsesNoAttempt(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		attempts := make(chan int, 10)
		s.run(func(ctx context.Context, d *ladder.Delivery) error {
			attempts <- d.Attempt
			return untilInterrupted(ctx, d)
		})
		s.send(1)
		for range 3 {
			require.Len(s.t, attempts, 1)
			assert.Equal(s.t, 1, <-attempts)
			s.broker.update(s.broker.cutConnections)
			time.Sleep(time.Minute)
		}
	})
}

func TestMessageThatNothingTakesStaysUnacknowledged(t *testing.T) {
	t.Parallel()
	for name, result := range map[string]error{"retry": errHandler, "failure": ladder.Permanent(errHandler)} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			_, stop := s.run(func(context.Context, *ladder.Delivery) error {
				time.Sleep(time.Second)
				return result
			})
			s.send(1)
			s.broker.update(func() { s.broker.nacking.extend(time.Hour) })
			time.Sleep(5 * time.Minute)
			_, unacked := s.count()
			assert.Equal(s.t, 1, unacked, name)
			stop()
			ready, _ := s.count()
			assert.Equal(s.t, 1, ready, "%s, after the shutdown", name)
		})
	}
}

// Another consumer keeps the connection open, so its end can't return the messages.
func TestRunLeavesNoMessageUnacknowledged(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		other := s
		other.config.Queue, other.config.Destinations = "other", nil
		other.run(untilInterrupted)
		s.config.Concurrency, s.config.Prefetch = 3, 10
		_, stop := s.run(func(context.Context, *ladder.Delivery) error {
			time.Sleep(time.Second)
			return nil
		})
		s.send(20)
		stop()
		ready, unacked := s.count()
		assert.Equal(s.t, 20-3, ready, "Concurrency handlers have finished")
		assert.Zero(s.t, unacked)
	})
}

func TestSilentJournalDelaysNoRetry(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{Journal: true}, func(s workSite) {
		log, calls := new(logText), make(chan time.Time, maxAttempts*10)
		s.config.Connection.Logger = slog.New(slog.NewTextHandler(log, nil))
		s.config.Retry, s.config.Concurrency, s.config.Prefetch = ladder.FixedSteps{time.Second}, 1, 1
		c, _ := s.run(func(_ context.Context, d *ladder.Delivery) error {
			calls <- time.Now()
			if d.Attempt == 1 {
				return errHandler
			}
			return nil
		})
		synctest.Wait()
		s.broker.update(func() { s.broker.queues[s.ladder.JournalStream()].confirmGap = never })
		for range 20 {
			sent := time.Now()
			s.send(1)
			time.Sleep(3 * time.Second)
			require.Len(s.t, calls, 2)
			assert.Equal(s.t, []time.Time{sent, sent.Add(time.Second)}, []time.Time{<-calls, <-calls})
			require.NoError(s.t, c.Healthy())
		}
		assert.Equal(s.t, 1, log.count("cannot write to the journal"))
	})
}

// A quorum queue requeues a delivery that meets a cancel, which can count towards its delivery limit.
func TestHoldingBackLetsDeliveriesArriveBeforeItCancels(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		s.config.Concurrency = 1
		s.run(func(context.Context, *ladder.Delivery) error {
			time.Sleep(time.Second)
			return ladder.UnavailableFor(errHandler, time.Minute)
		})
		s.send(10)
		subscribedAfter := func(d time.Duration) (subscribed bool) {
			time.Sleep(d)
			s.broker.update(func() { subscribed = len(s.broker.queues[workQueue].consumers) > 0 })
			return subscribed
		}
		assert.True(s.t, subscribedAfter(time.Second+50*time.Millisecond))
		assert.False(s.t, subscribedAfter(time.Second))
	})
}
