package consume

import (
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type ackFrame struct {
	tag      uint64
	multiple bool
}

// A recordedBatcher is an ackBatcher that records its frames, and the results of its callers.
type recordedBatcher struct {
	ackBatcher
	frames  []ackFrame
	sendErr error
	results sync.Map // tag to error
}

func newRecordedBatcher(size int) *recordedBatcher {
	r := new(recordedBatcher)
	r.size, r.sendAck = size, func(tag uint64, multiple bool) error {
		r.frames = append(r.frames, ackFrame{tag, multiple})
		return r.sendErr
	}
	return r
}

// finish acknowledges messages one after another, each in its own goroutine.
func (r *recordedBatcher) finish(tags ...uint64) {
	for _, tag := range tags {
		go func() { r.results.Store(tag, r.ack(tag)()) }()
		synctest.Wait()
	}
}

// framesAfter waits, and then returns the frames since its last call.
func (r *recordedBatcher) framesAfter(wait time.Duration) (frames []ackFrame) {
	synctest.Sleep(wait)
	r.settleMu.Lock()
	defer r.settleMu.Unlock()
	frames, r.frames = r.frames, nil
	return frames
}

func TestBatchIsSentWhenFullOrAfterAMillisecond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRecordedBatcher(3)
		r.finish(2, 3, 1, 4)
		assert.Equal(t, []ackFrame{{3, true}}, r.framesAfter(0))
		assert.Empty(t, r.framesAfter(time.Millisecond/2))
		r.finish(5)
		assert.Equal(t, []ackFrame{{5, true}}, r.framesAfter(time.Millisecond/2))
	})
}

func TestUnfinishedMessageIsNotCoveredAndHoldsUpNoAck(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRecordedBatcher(4)
		r.finish(1, 2, 4, 6)
		assert.Equal(t, []ackFrame{{2, true}, {4, false}, {6, false}}, r.framesAfter(0))
		r.nacked(5)
		r.finish(7, 3, 8)
		assert.Equal(t, []ackFrame{{8, true}}, r.framesAfter(time.Millisecond))
	})
}

func TestAcksDoNotWaitBehindASlowMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRecordedBatcher(2)
		r.finish(2, 3, 4)
		assert.Equal(t, []ackFrame{{2, false}, {3, false}, {4, false}}, r.framesAfter(0))
		r.finish(1, 5, 6)
		assert.Equal(t, []ackFrame{{1, false}, {6, true}}, r.framesAfter(0))
	})
}

func TestUrgentAckDoesNotWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, began := newRecordedBatcher(10), time.Now()
		r.finish(1)
		r.markUrgent(2)
		require.NoError(t, r.ack(2)())
		assert.Zero(t, time.Since(began))
		assert.Equal(t, []ackFrame{{2, true}}, r.framesAfter(0))
	})
}

func TestEachCallerLearnsThatItsBatchFailed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRecordedBatcher(10)
		r.sendErr = amqp.ErrClosed
		tags := []uint64{1, 2, 4}
		r.finish(tags...)
		r.framesAfter(time.Millisecond)
		for _, tag := range tags {
			err, _ := r.results.Load(tag)
			assert.Equal(t, amqp.ErrClosed, err)
		}
	})
}

func TestDelayedAcksWaitForFlushOrResume(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRecordedBatcher(2)
		r.finish(1)
		r.delay()
		assert.Equal(t, []ackFrame{{1, false}}, r.framesAfter(0), "its caller is waiting")
		for _, tag := range []uint64{2, 3, 4} {
			r.markUrgent(tag)
			require.NoError(t, r.ack(tag)())
		}
		r.delay()
		assert.Empty(t, r.framesAfter(time.Hour))
		assert.Equal(t, 3, r.waiting())
		r.flush()
		r.finish(5)
		assert.Equal(t, []ackFrame{{4, true}}, r.framesAfter(time.Hour))
		r.resume()
		r.finish(6)
		assert.Equal(t, []ackFrame{{5, false}, {6, false}}, r.framesAfter(time.Millisecond))
	})
}

func TestStalledAckDoesNotBlockTheDispatcher(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRecordedBatcher(2)
		r.sendAck = func(uint64, bool) error { <-t.Context().Done(); return nil }
		r.finish(1)
		r.delay()
		synctest.Wait()
		r.markUrgent(2)
		require.NoError(t, r.ack(2)())
		assert.Equal(t, 1, r.waiting())
	})
}

func TestBatchLeavesAMessageForEachHandler(t *testing.T) {
	t.Parallel()
	for prefetch, want := range map[int]int{1: 1, 10: 1, 13: 3, 20: 10, 256: 128} {
		assert.Equal(t, want, ackBatchSize(prefetch, 10), "prefetch %d", prefetch)
	}
}

// TestAcksCoverExactlyTheFinishedMessages settles messages in random order, and applies the frames
// as the broker does.
func TestAcksCoverExactlyTheFinishedMessages(t *testing.T) {
	t.Parallel()
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			const messages, prefetch = 200, 20
			random := rand.New(rand.NewPCG(seed, 0))
			r := newRecordedBatcher(1 + random.IntN(prefetch/2))
			finished := map[uint64]bool{} // has a key for each message that is unsettled at the broker
			apply := func(frames []ackFrame) {
				for _, frame := range frames {
					require.Contains(t, finished, frame.tag, "seed %d: the broker would close the channel", seed)
					for tag, done := range finished {
						if tag == frame.tag || frame.multiple && tag < frame.tag {
							require.True(t, done, "seed %d: %v covers %d", seed, frame, tag)
							delete(finished, tag)
						}
					}
				}
			}
			var running []uint64
			for last := uint64(0); last < messages || len(running) > 0; {
				for last < messages && len(running) < prefetch {
					last++
					running, finished[last] = append(running, last), false
				}
				i := random.IntN(min(len(running), 3))
				tag := running[i]
				running = append(running[:i], running[i+1:]...)
				if random.IntN(10) == 0 {
					delete(finished, tag)
					r.nacked(tag)
				} else {
					finished[tag] = true
					r.finish(tag)
				}
				if random.IntN(10) == 0 {
					[]func(){r.delay, r.flush, r.resume}[random.IntN(3)]()
				}
				apply(r.framesAfter(time.Duration(random.IntN(300)) * time.Microsecond))
			}
			r.resume()
			apply(r.framesAfter(0))
			assert.Empty(t, finished, "seed %d", seed)
			assert.Empty(t, r.settled.missing, "seed %d", seed)
		})
	}
}
