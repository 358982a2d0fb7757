package sim_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests that a consumer ends with its Run, although another keeps their Connection open.

func withNeighbour(t *testing.T, test func(workSite)) {
	t.Helper()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		s.t.Cleanup(s.startNeighbour(s.config.Connection))
		test(s)
	})
}

// workBindings returns the number of bindings that lead to the work queue.
func (s *simulation) workBindings() (n int) {
	s.broker.update(func() { n = s.broker.countBindings(workQueue) })
	return n
}

// assertStaysAway unbinds the work queue, and checks that nobody binds or consumes it afterwards.
func (s workSite) assertStaysAway(after time.Duration) {
	var delivered uint64
	s.broker.update(func() {
		assert.Empty(s.t, s.broker.queues[workQueue].consumers, "stopped after %v", after)
		s.broker.unbindQueue(workQueue)
		delivered = s.broker.delivered
	})
	time.Sleep(time.Minute)
	assert.Zero(s.t, s.workBindings(), "stopped after %v", after)
	s.broker.update(func() { assert.Equal(s.t, delivered, s.broker.delivered, "stopped after %v", after) })
}

func TestInterruptedStartEndsWithRun(t *testing.T) {
	t.Parallel()
	const farAway = 400 * time.Millisecond
	for after, wasReady := farAway/2, false; !wasReady; after += farAway {
		withNeighbour(t, func(s workSite) {
			_, stop := s.run(untilInterrupted)
			stop()
			s.send(1)
			s.broker.update(func() { s.broker.roundTrip = farAway })
			c, err := ladder.NewConsumer(s.ladder, s.config)
			require.NoError(s.t, err)
			ctx, cancel := context.WithTimeout(s.t.Context(), after)
			defer cancel()
			err = c.Run(ctx, func(context.Context, *ladder.Delivery) error { return nil })
			if wasReady = err == nil; !wasReady {
				require.ErrorIs(s.t, err, ladder.ErrNotConnected)
			}
			s.assertStaysAway(after)
			s.broker.update(func() { s.broker.roundTrip = 0 })
		})
		require.False(t, t.Failed())
	}
}

// awaitSlowRenewal unbinds the work queue. It returns when a renewal has made some bindings, and
// waits for the answer to the last of them.
func (s workSite) awaitSlowRenewal(bindings int) {
	s.broker.update(func() {
		s.broker.unbindQueue(workQueue)
		s.broker.bindDelay = 900 * time.Millisecond
	})
	for began := time.Now(); s.workBindings() < bindings; time.Sleep(100 * time.Millisecond) {
		require.Less(s.t, time.Since(began), stallLimit, "no renewal has begun")
	}
}

func TestInterruptedRenewalEndsWithRun(t *testing.T) {
	t.Parallel()
	withNeighbour(t, func(s workSite) {
		_, stop := s.run(untilInterrupted)
		began := time.Now()
		s.awaitSlowRenewal(1)
		stop()
		s.assertStaysAway(time.Since(began))
	})
}

// Under a low RateLimit, a subscription begins to close as soon as its one handler has started.
func TestClosingSubscriptionEndsWithRun(t *testing.T) {
	t.Parallel()
	for _, singleActive := range []bool{true, false} {
		withNeighbour(t, func(s workSite) {
			s.config.RateLimit = ladder.Rate{Messages: 1, Per: 10 * time.Second}
			s.config.QueueArguments = map[string]any{"x-single-active-consumer": singleActive}
			c, err := ladder.NewConsumer(s.ladder, s.config)
			require.NoError(s.t, err)
			ctx, cancel := context.WithCancel(s.t.Context())
			defer cancel()
			go func() {
				<-c.Ready()
				s.send(1)
			}()
			err = c.Run(ctx, func(context.Context, *ladder.Delivery) error {
				time.AfterFunc(time.Second, cancel)
				time.Sleep(time.Minute)
				return nil
			})
			require.ErrorIs(s.t, err, ladder.ErrShutdownTimeout)
			ready, _ := s.count()
			assert.Equal(s.t, 1, ready, "single active consumer: %t", singleActive)
		})
	}
}

// The first retry on a connection binds the queue too.
func TestBindingsOfARetryEndWithRun(t *testing.T) {
	t.Parallel()
	withNeighbour(t, func(s workSite) {
		s.config.ShutdownTimeout = time.Second
		_, stop := s.run(func(context.Context, *ladder.Delivery) error { return errHandler })
		s.broker.update(func() { s.broker.bindDelay = 2 * time.Second })
		s.send(1)
		stop()
		s.assertStaysAway(0)
	})
}
