package timer

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// maxClaimedBytes is the size of its claimed messages above which a dispatcher claims no more.
	// The size of a claim is unknown beforehand, so the messages can exceed it by one batch.
	maxClaimedBytes = 8 << 20
	// headerEntryBytes is roughly the memory that a header takes besides its name and value.
	headerEntryBytes = 64
	// maxPunctualWait is how long large messages can hold up timers and schedules that are on time.
	maxPunctualWait = time.Second
)

// A byteBudget counts the bytes of a dispatcher's claimed messages. Each dispatcher has its own
// budget, so that retries can't hold up a backlog.
//
// Large messages delay the next claim, and don't shrink it. A claim must take whole groups, and
// small claims would make other timers wait more often behind a dead queue.
type byteBudget struct {
	// maxWait is how long a message counts at most, so that a dead queue cannot stop the dispatcher.
	maxWait  time.Duration
	used     atomic.Int64
	released chan struct{} // wakes the caller of wait
}

func newByteBudget(maxWait time.Duration) *byteBudget {
	return &byteBudget{maxWait: maxWait, released: make(chan struct{}, 1)}
}

// take counts bytes until they are released or maxWait has passed. It never blocks.
func (b *byteBudget) take(bytes int64) (release func(part int64)) {
	b.used.Add(bytes)
	return releaseWithin(b.maxWait, bytes, func(part int64) {
		b.used.Add(-part)
		select {
		case b.released <- struct{}{}:
		default:
		}
	})
}

// releaseWithin returns a function that releases a part of a claim's slots or bytes. After limit,
// the rest of total is released at once, and the function has no more effect.
func releaseWithin(limit time.Duration, total int64, release func(int64)) func(part int64) {
	var left atomic.Int64 // negative if parts have come after the limit
	left.Store(total)
	expiry := time.AfterFunc(limit, func() { release(left.Swap(0)) })
	return func(part int64) {
		rest := left.Add(-part)
		if rest >= 0 {
			release(part)
		}
		if rest == 0 {
			expiry.Stop()
		}
	}
}

// wait blocks while more than maxClaimedBytes are counted. Only one goroutine may call it.
func (b *byteBudget) wait(ctx context.Context) error {
	for b.used.Load() > maxClaimedBytes {
		select {
		case <-b.released:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// sizeOf estimates the memory that the bodies and headers of messages take.
func sizeOf(timers []claimedTimer) int64 {
	var size int
	for _, c := range timers {
		size += len(c.Publishing.Body)
		for name, value := range c.Publishing.Headers {
			text, _ := value.(string)
			size += len(name) + len(text) + headerEntryBytes
		}
	}
	return int64(size)
}
