package sim_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestMessagesWithoutADelayGetTheWholeWindow(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		roundTrip                   time.Duration
		size, window, maxRoundTrips int
	}{
		{20 * time.Millisecond, 256, 200, 12},
		{farRoundTrip, 256, 200, 20},
		{farRoundTrip, 8 << 10, 64, 11},
		{farRoundTrip, 20_000, 32, 10},
	} {
		farAway(t, func(s farSite) {
			s.broker.update(func() { s.broker.roundTrip = c.roundTrip })
			began := time.Now()
			require.NoError(s.t, s.PublishBatch(s.t.Context(), s.numbered(orders, 32+9*c.window, c.size)))
			roundTrips := int(time.Since(began) / c.roundTrip)
			assert.GreaterOrEqual(s.t, roundTrips, 10, "%+v", c)
			assert.LessOrEqual(s.t, roundTrips, c.maxRoundTrips, "%+v", c)
			assert.Equal(s.t, 32+9*c.window, s.requireInOrder(orders))
		})
	}
}

func TestLevelHasItsWholeWindowFromTheStart(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		messages := s.numbered(orders, 2000, 0)
		for i := range messages {
			messages[i].Delay = 2 * time.Minute
		}
		require.NoError(s.t, s.PublishBatch(s.t.Context(), messages[:1])) // opens the channel
		began := time.Now()
		require.NoError(s.t, s.PublishBatch(s.t.Context(), messages))
		assert.Equal(s.t, 10*farRoundTrip, time.Since(began))
	})
}

func TestChannelsShareTheLimitOnUnconfirmedBytes(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.widen(orders, mails)
		s.sendWithin(time.Millisecond, s.numbered(orders, 200, 4<<10))
		s.sendWithin(time.Millisecond, s.numbered(mails, 200, 4<<10))
		assert.Len(s.t, s.stored(orders), 128)
		assert.Len(s.t, s.stored(mails), 32)
	})
}

// RabbitMQ would stop reading the connection if the neighbour went on. The channel has last caught
// up at 31 stuck messages, and sends at most 200 more.
func TestWindowStaysNearTheMessagesOfADeadQueue(t *testing.T) {
	t.Parallel()
	for stuck, passing := range map[int]int{5: 500, 31: 500, 32: 199, 150: 81, 300: 0} {
		farAway(t, func(s farSite) {
			s.broker.update(func() { s.broker.roundTrip = time.Millisecond })
			s.widen(orders)
			s.slowDownOrders(never)
			s.sendWithin(time.Millisecond, s.numbered(orders, stuck, 0))
			s.sendWithin(time.Second, s.numbered(neighbour, 500, 0))
			assert.Equal(s.t, passing, s.requireInOrder(neighbour), "behind %d messages", stuck)
			assert.Empty(s.t, failures(s.sendWithin(time.Second, s.numbered(mails, 1, 0))), "beside %d messages", stuck)
		})
	}
}

// Whether the channel would run out of credit depends on how far the batch has come.
func TestQueueThatStallsDuringABatchBlocksNoOtherChannel(t *testing.T) {
	t.Parallel()
	for stallAfter := 50 * time.Millisecond; stallAfter < time.Second/2; stallAfter += 50 * time.Millisecond {
		farAway(t, func(s farSite) {
			s.broker.update(func() { s.broker.roundTrip = time.Millisecond })
			s.slowDownOrders(time.Millisecond)
			go s.sendWithin(4*time.Second, s.numbered(orders, 1000, 0))
			time.Sleep(stallAfter)
			s.slowDownOrders(never)
			time.Sleep(time.Second)

			others := s.numbered(mails, 2, 0)
			others[1].Delay = time.Second
			assert.Empty(s.t, failures(s.sendWithin(2*time.Second, others)), "a stall after %v", stallAfter)
		})
	}
}

func TestOneRefusalFarAwayFailsNoOtherPublish(t *testing.T) {
	t.Parallel()
	for _, body := range []string{closesChannel, closesConnection} {
		for _, delay := range []time.Duration{0, 2 * time.Minute} {
			for _, place := range []int{0, 100, 199} {
				t.Run(fmt.Sprint(body, "/", delay, "/", place), func(t *testing.T) {
					t.Parallel()
					farAway(t, func(s farSite) {
						s.broker.update(func() { s.broker.confirmDelay = promptly })
						s.widen(orders)
						messages := s.numbered(orders, 400, 0)
						for i := range messages {
							messages[i].Delay = delay
						}
						messages[place].Publishing.Body = []byte(body)
						errs := s.sendWithin(30*time.Second, messages) // the default Timeout
						require.ErrorIs(s.t, errs[place], ladder.ErrInvalidMessage)
						assert.Empty(s.t, failures(slices.Delete(errs, place, place+1)))
					})
				})
			}
		}
	}
}

// Behind 200 messages of the slow queue, the neighbour would get only five slots a second.
func TestSlowQueueFallsBackToASmallWindow(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.broker.update(func() { s.broker.roundTrip = time.Millisecond })
		s.widen(orders)
		s.slowDownOrders(time.Second / 5)
		s.sendWithin(time.Minute, s.numbered(orders, 1000, 0))
		assert.Empty(s.t, failures(s.sendWithin(2*time.Second, s.numbered(neighbour, 1000, 0))))
	})
}

func TestSlowQueueNeverGetsTheWholeWindow(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.broker.update(func() { s.broker.roundTrip = time.Millisecond })
		s.widen(orders)
		time.Sleep(2 * time.Second)
		s.slowDownOrders(time.Second / 5)
		s.sendWithin(10*time.Second, s.numbered(orders, 1000, 0))
		assert.Empty(s.t, failures(s.sendWithin(2*time.Second, s.numbered(neighbour, 1000, 0))))
	})
}

// Behind the whole window of another publisher, a publisher would take the queue for dead.
func TestPublishersShareASlowQueueWithoutDuplicates(t *testing.T) {
	t.Parallel()
	for perSecond, publishers := range map[time.Duration]int{5: 2, 15: 2, 50: 4, 200: 20} {
		farAway(t, func(s farSite) {
			s.slowDownOrders(time.Second / perSecond)
			var sending sync.WaitGroup
			for range publishers {
				other := s.withPublisher(ladder.PublisherConfig{Passive: true})
				sending.Go(func() {
					defer other.disconnect()
					assert.NoError(s.t, other.PublishBatch(s.t.Context(), s.numbered(orders, 300, 0)))
				})
				time.Sleep(100 * time.Millisecond)
			}
			sending.Wait()
			assert.Len(s.t, s.stored(orders), 300*publishers)
		})
	}
}

func TestClosedConnectionFailsNoPublishToOtherDestinations(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.broker.update(func() { s.broker.confirmDelay = promptly })
		messages := s.numbered(orders, 200, 0)
		for i := range messages {
			messages[i].Destination = fmt.Sprint("d", i%16)
		}
		require.NoError(s.t, s.PublishBatch(s.t.Context(), messages)) // opens the channels
		messages[0].Publishing.Body = []byte(closesConnection)
		errs := s.sendWithin(30*time.Second, messages)
		require.ErrorIs(s.t, errs[0], ladder.ErrInvalidMessage)
		assert.Empty(s.t, failures(errs[1:]))
	})
}

func TestDeadQueueBlocksOnlyItsOwnChannel(t *testing.T) {
	t.Parallel()
	// With a short delay, the messages fall due while the channel of their level opens.
	for _, delay := range []time.Duration{0, farRoundTrip} {
		farAway(t, func(s farSite) {
			s.slowDownOrders(never)
			stuck := s.numbered(orders, 300, 0)
			for i := range stuck {
				stuck[i].Delay = delay
			}
			require.Len(s.t, failures(s.sendWithin(2*time.Second, stuck)), len(stuck))

			others := s.numbered(mails, 2, 0)
			others[1].Delay = time.Second
			assert.Empty(s.t, failures(s.sendWithin(3*time.Second, others)), "behind messages with a delay of %v", delay)
		})
	}
}
