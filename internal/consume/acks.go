package consume

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxBatchWait is how long an ack waits for others to join its batch.
	maxBatchWait = time.Millisecond
	// A handler that takes longer than quickHandler has an urgent ack. Such handlers rarely fill a
	// batch in time, and would run out of messages while their acks wait.
	quickHandler = maxBatchWait / 2
)

// An ackBatcher collects the acks of one channel, and sends them in batches. A quorum queue writes
// each ack frame to its log, so one frame for many messages saves the broker much work.
//
// A batch is sent when it is full, with an urgent ack, or after maxBatchWait. While acks are
// delayed, it is sent only by flush or resume. That stops deliveries without a cancel, because the
// broker sends no more messages than the prefetch count.
type ackBatcher struct {
	sendAck func(tag uint64, multiple bool) error
	size    int // of a full batch

	mu         sync.Mutex
	batch      *ackBatch // nil if no ack is waiting
	delayed    bool
	urgentUpTo uint64

	settleMu sync.Mutex // held while a batch is sent, so that no frame overtakes another
	settled  tagSet     // the messages whose ack or nack has been sent
	// behindSlowMessage is true if a whole batch has overtaken a message that is still unsettled.
	// Each ack then needs its own frame, so waiting for others would save nothing.
	behindSlowMessage atomic.Bool
}

type ackBatch struct {
	tags  []uint64
	timer *time.Timer   // nil if no ack has waited for others
	sent  chan struct{} // closed when err is set
	err   error
}

// ackBatchSize returns the size of a full batch. A waiting ack keeps the broker from sending
// another message. So a batch leaves a message for each handler, and half of the prefetch for the
// next batch.
func ackBatchSize(prefetch, concurrency int) int {
	return max(min(prefetch/2, prefetch-concurrency), 1)
}

// ack adds an ack to the batch. wait() returns when the batch has been sent, or at once while acks
// are delayed.
func (a *ackBatcher) ack(tag uint64) (wait func() error) {
	b, mustSend := a.add(tag)
	if b == nil {
		return func() error { return nil }
	}
	if mustSend {
		a.send(b)
	}
	return func() error {
		<-b.sent
		return b.err
	}
}

// add returns the batch to wait for, or nil if acks are delayed.
func (a *ackBatcher) add(tag uint64) (_ *ackBatch, mustSend bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.batch == nil {
		a.batch = &ackBatch{sent: make(chan struct{})}
	}
	b := a.batch
	b.tags = append(b.tags, tag)
	switch {
	case a.delayed:
		return nil, false
	case len(b.tags) >= a.size || tag <= a.urgentUpTo || a.behindSlowMessage.Load():
		a.batch = nil
		return b, true
	case b.timer == nil:
		b.timer = time.AfterFunc(maxBatchWait, func() { a.sendIfWaiting(b) })
	}
	return b, false
}

// markUrgent keeps the acks of a message, and of all earlier ones, from waiting for a full batch.
func (a *ackBatcher) markUrgent(tag uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.urgentUpTo = max(a.urgentUpTo, tag)
}

func (a *ackBatcher) sendIfWaiting(b *ackBatch) {
	a.mu.Lock()
	if a.batch != b {
		a.mu.Unlock()
		return
	}
	a.batch = nil
	a.mu.Unlock()
	a.send(b)
}

// send sends a batch, unless b is nil.
//
// An ack with the flag multiple covers all earlier messages of the channel. It is therefore used
// only below the first message that is still unsettled. Each later message gets an ack of its own.
func (a *ackBatcher) send(b *ackBatch) {
	if b == nil {
		return
	}
	defer close(b.sent)
	if b.timer != nil {
		b.timer.Stop()
	}
	slices.Sort(b.tags)
	a.settleMu.Lock()
	defer a.settleMu.Unlock()
	for _, tag := range b.tags {
		a.settled.add(tag)
	}
	firstUnsettled := a.settled.firstMissing()
	a.behindSlowMessage.Store(a.settled.highest >= firstUnsettled+uint64(a.size))
	covered, _ := slices.BinarySearch(b.tags, firstUnsettled)
	if covered > 0 {
		b.err = a.sendAck(b.tags[covered-1], covered > 1)
	}
	for _, tag := range b.tags[covered:] {
		if b.err == nil {
			b.err = a.sendAck(tag, false)
		}
	}
}

// nacked records that the nack for a message has been sent, so that later acks may pass over it.
func (a *ackBatcher) nacked(tag uint64) {
	a.settleMu.Lock()
	defer a.settleMu.Unlock()
	a.settled.add(tag)
}

// firstUnsettled returns the lowest tag whose ack or nack has not been sent.
func (a *ackBatcher) firstUnsettled() uint64 {
	a.settleMu.Lock()
	defer a.settleMu.Unlock()
	return a.settled.firstMissing()
}

// delay makes later acks wait for flush or resume. It never waits for the network.
func (a *ackBatcher) delay() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.delayed {
		go a.send(a.batch) // its callers are waiting
		a.batch = nil
		a.delayed = true
	}
}

// flush sends the waiting acks. They fail only if the channel has closed, which the consumer logs
// elsewhere.
func (a *ackBatcher) flush() {
	a.mu.Lock()
	b := a.batch
	a.batch = nil
	a.mu.Unlock()
	a.send(b)
}

// resume is like flush, and also ends the delay.
func (a *ackBatcher) resume() {
	a.mu.Lock()
	b := a.batch
	a.batch = nil
	a.delayed = false
	a.mu.Unlock()
	a.send(b)
}

// waiting returns the number of acks that have not been sent.
func (a *ackBatcher) waiting() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.batch == nil {
		return 0
	}
	return len(a.batch.tags)
}

// A tagSet is a set of delivery tags. RabbitMQ numbers a channel's deliveries from 1 without gaps,
// so the set stores only the tags that it lacks. The prefetch count limits their number.
type tagSet struct {
	highest uint64
	missing []uint64 // below highest, in ascending order
}

func (s *tagSet) add(tag uint64) {
	if i, found := slices.BinarySearch(s.missing, tag); found {
		s.missing = slices.Delete(s.missing, i, i+1)
	}
	for skipped := s.highest + 1; skipped < tag; skipped++ {
		s.missing = append(s.missing, skipped)
	}
	s.highest = max(s.highest, tag)
}

func (s *tagSet) firstMissing() uint64 {
	if len(s.missing) > 0 {
		return s.missing[0]
	}
	return s.highest + 1
}
