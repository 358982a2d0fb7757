package broker_test

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops/internal/broker"
)

const far = 100 * time.Millisecond

// numbered returns the names of queues that have 0, 1, 2 and more messages.
func numbered(count int) (names []string) {
	for i := range count {
		names = append(names, strconv.Itoa(i))
	}
	return names
}

// This pins that amqp091-go lets calls overlap on one channel. It needs the race detector.
func TestCountAllTakesARoundTripForEachBatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFakeBroker(far)
		s := b.open(t)
		began := time.Now()
		counted := broker.CountAll(t.Context(), s, numbered(640))
		assert.Equal(t, (1+10)*far, time.Since(began), "a new channel, and ten batches")
		assert.EqualValues(t, 2, b.channels.Load(), "the session's own, and one more")
		require.Len(t, counted, 640)
		for name, state := range counted {
			assert.Equal(t, name, strconv.Itoa(state.Messages))
		}
	})
}

func TestCountAllLeavesATroubledQueueToTheCaller(t *testing.T) {
	t.Parallel()
	for _, troubled := range []string{"slow", "silent", "secret"} {
		for _, roundTrip := range []time.Duration{0, far, 3 * far} {
			t.Run(fmt.Sprint(troubled, " ", roundTrip), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					b := newFakeBroker(roundTrip)
					s := b.open(t)
					began := time.Now()
					counted := broker.CountAll(t.Context(), s, slices.Insert(numbered(200), 100, troubled))
					assert.Less(t, time.Since(began), 4*time.Second)
					assert.NotContains(t, counted, troubled)
					assert.GreaterOrEqual(t, len(counted), 64, "the first batch counts")
					assert.LessOrEqual(t, b.refusals.Load(), int64(1), "the broker logs each")

					state, err := broker.Count(t.Context(), s, "7")
					require.NoError(t, err, "the session goes on")
					assert.Equal(t, 7, state.Messages)
				})
			})
		}
	}
}

func TestCountAllWaitsForANarrowLineButNotForSlowQueues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		timeOf := func(kind string) time.Duration {
			s := newFakeBroker(0).open(t)
			var queues []string
			for _, number := range numbered(30) {
				queues = append(queues, kind+number)
			}
			began := time.Now()
			broker.CountAll(t.Context(), s, queues)
			return time.Since(began)
		}
		assert.Equal(t, 3*time.Second, timeOf("narrow"), "one whole batch")
		assert.LessOrEqual(t, timeOf("slow"), 1200*time.Millisecond)
	})
}

func TestCountAllSparesTheLastChannels(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFakeBroker(far)
		b.channelMax = 4
		s := b.open(t)
		assert.Empty(t, broker.CountAll(t.Context(), s, []string{"silent"}))
		state, err := broker.Count(t.Context(), s, "7")
		require.NoError(t, err)
		assert.Equal(t, 7, state.Messages)
	})
}

func TestAPanicOfAnOverlappingCallIsItsError(t *testing.T) {
	t.Parallel()
	err := broker.Overlap(numbered(3), func(queue string) error {
		if queue == "1" {
			panic("a bug")
		}
		return nil
	})
	assert.ErrorContains(t, err, "panicked")
}
