package operating_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestPauseAtAClosedGate pauses consumers whose next turn is an hour away, twice. A consumer that
// requeued its messages would exceed the delivery limit.
func TestPauseAtAClosedGate(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		user         string
		singleActive bool
		rate         ladder.Rate
	}{
		"holding back":  {user: declaringUser},
		"single active": {user: declaringUser, singleActive: true},
		"rate":          {user: passiveUser, rate: ladder.Rate{Messages: 1, Per: time.Hour}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := sharedShift(t, map[string]any{"x-delivery-limit": 1, "x-single-active-consumer": c.singleActive})
			s.send(30)
			for round := 1; round <= 2; round++ {
				config := s.config(c.user)
				config.Concurrency, config.Prefetch, config.RateLimit = 1, 10, c.rate
				var calls atomic.Int64
				consumer, stop := s.start(config, func(context.Context, *ladder.Delivery) error {
					calls.Add(1)
					if c.rate.Messages > 0 {
						return ladder.RetryAfter(0)
					}
					return ladder.UnavailableFor(fixture.ErrTest, time.Hour)
				})
				s.eventually("a call", func() bool { return calls.Load() > 0 })
				require.NoError(t, s.operator.Pause(testwait.Context(t), workQueue))
				s.logged("queue is paused", round)
				s.unsubscribed()
				fixture.WaitForCount(t, s.url, workQueue, 30)
				require.NoError(t, s.operator.Resume(testwait.Context(t), workQueue))
				s.logged("queue is resumed", round)
				require.NoError(t, consumer.Healthy())
				require.NoError(t, stop())
				assert.EqualValues(t, 1, calls.Load(), "the gate is still closed")
			}
			fixture.WaitForCount(t, s.url, workQueue, 30)
		})
	}
}

// TestPauseBetweenTwoTurns pauses a consumer that has no subscription, and would notice the pause
// by itself only after its next turn.
func TestPauseBetweenTwoTurns(t *testing.T) {
	t.Parallel()
	s := sharedShift(t, nil)
	s.send(10)
	config := s.config(passiveUser)
	config.RateLimit = ladder.Rate{Messages: 1, Per: 3100 * time.Millisecond}
	c, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(t, err)
	var calls atomic.Int64
	fixture.StartConsumer(t, c, func(context.Context, *ladder.Delivery) error { calls.Add(1); return nil })
	s.eventually("a call", func() bool { return calls.Load() > 0 })
	require.NoError(t, s.operator.Pause(testwait.Context(t), workQueue))
	s.unsubscribed()
	before := calls.Load()
	s.logged("queue is paused", 1)
	assert.Equal(t, before, calls.Load())
}
