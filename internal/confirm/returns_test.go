package confirm

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func newReturnTracker() (*returnTracker, chan<- amqp.Return) {
	returns := make(chan amqp.Return, maxInFlight)
	return &returnTracker{pending: returns}, returns
}

// TestReturnIsTakenByItsMessage has another message of the channel look for its return at the same
// time. If a message missed its return, it would be reported as confirmed, but be lost.
func TestReturnIsTakenByItsMessage(t *testing.T) {
	t.Parallel()
	r, returns := newReturnTracker()
	for i := range 200_000 {
		back := r.watch(returnKey{id: "back"})
		fine := r.watch(returnKey{id: "fine"})
		returns <- amqp.Return{MessageId: "back"}
		var looking sync.WaitGroup
		looking.Go(func() { r.answered(fine) })
		for range i % 2000 { // let the other goroutine start
		}
		tally := r.answered(back)
		looking.Wait()
		require.NotNil(t, tally)
		require.Equal(t, returned, tally.outcome(nil))
	}
}

func TestReturnsAreComparedWithTheirCandidates(t *testing.T) {
	t.Parallel()
	for count, want := range map[int]outcome{1: maybeReturned, 2: returned} {
		r, returns := newReturnTracker()
		first, second := r.watch(returnKey{}), r.watch(returnKey{})
		for range count {
			returns <- amqp.Return{}
		}
		later := r.watch(returnKey{})
		for _, tally := range []*returnTally{r.answered(second), r.answered(first)} {
			assert.Equal(t, want, tally.outcome(nil), "with %d returns", count)
		}
		assert.Nil(t, r.answered(later), "it was written after the last return")
		assert.Empty(t, r.unanswered)
	}
}

func TestCandidateStopsWaitingWhenItsChannelCloses(t *testing.T) {
	t.Parallel()
	r, returns := newReturnTracker()
	first := r.watch(returnKey{})
	r.watch(returnKey{}) // is never answered
	returns <- amqp.Return{}
	closed := make(chan struct{})
	close(closed)
	assert.Equal(t, maybeReturned, r.answered(first).outcome(closed))
}

func TestCandidateStopsWaitingForAQueueThatDoesNotAnswer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, returns := newReturnTracker()
		first := r.watch(returnKey{})
		r.watch(returnKey{}) // is never answered
		returns <- amqp.Return{}
		began := time.Now()
		assert.Equal(t, maybeReturned, r.answered(first).outcome(nil))
		assert.Equal(t, stallTimeout, time.Since(began))
	})
}

// The broker routes messages in their order, but may answer them in any order.
func TestCertainOutcomesAreRightInAnyOrderOfAnswers(t *testing.T) {
	t.Parallel()
	type message struct {
		watch      *watchedMessage
		unroutable bool
		tally      *returnTally
	}
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		unroutableShare := []float64{0.1, 0.5, 1}[seed%3]
		r, returns := newReturnTracker()
		var unrouted, unanswered, answered []*message
		for written := 0; written < 20 || len(answered) < written; {
			switch step := random.IntN(3); {
			case step == 0 && written < 20:
				written++
				unrouted = append(unrouted, &message{
					watch:      r.watch(returnKey{id: []string{"a", "b"}[random.IntN(2)]}),
					unroutable: random.Float64() < unroutableShare,
				})
			case step == 1 && len(unrouted) > 0:
				m := unrouted[0]
				unrouted = unrouted[1:]
				if m.unroutable {
					returns <- amqp.Return{MessageId: m.watch.key.id}
				}
				unanswered = append(unanswered, m)
			case step == 2 && len(unanswered) > 0:
				i := random.IntN(len(unanswered))
				m := unanswered[i]
				unanswered = slices.Delete(unanswered, i, i+1)
				m.tally = r.answered(m.watch)
				answered = append(answered, m)
			}
		}
		for _, m := range answered {
			switch {
			case m.tally == nil:
				require.False(t, m.unroutable, "seed %d: a returned message counts as stored", seed)
			case m.tally.outcome(nil) == returned:
				require.True(t, m.unroutable, "seed %d: a stored message counts as returned", seed)
			default:
				require.Less(t, unroutableShare, 1.0, "seed %d: all were returned, so there is no doubt", seed)
			}
		}
	}
}
