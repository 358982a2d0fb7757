package confirm

import (
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file finds out which messages the broker has returned. A return has no sequence number, and
// programs give one MessageId to different messages, such as the events of an order. If a route
// appears between two of them, the return could belong to either. A checksum would not tell them
// apart, because they can differ only in a header.

// A returnTracker watches the messages of one channel. The attempts read the NotifyReturn channel
// themselves, because a separate goroutine would race with the confirms: in a test of that design,
// 1,785 of 25,600 outcomes were wrong.
type returnTracker struct {
	pending <-chan amqp.Return

	mu         sync.Mutex        // guards unanswered, with the tallies that are not complete
	unanswered []*watchedMessage // the oldest first
}

// A returnKey is the part of a message that we compare with a return.
type returnKey struct{ id, exchange, key string }

// A watchedMessage has been written, and waits for its ack or nack.
type watchedMessage struct {
	key   returnKey
	tally *returnTally // nil unless a return can belong to the message
}

// A returnTally counts returns with the same key, and their candidates. A candidate is a message
// with that key that was unanswered when one of the returns came. Usually both counts are 1.
type returnTally struct {
	returns    int
	candidates int
	answered   int
	complete   chan struct{} // closed when all candidates are answered
}

// outcome waits for the other candidates, and returns the outcome of a candidate that the broker has
// acked. It gives up when end is closed, or if the queue of another candidate does not answer.
func (t *returnTally) outcome(end <-chan struct{}) outcome {
	select {
	case <-t.complete:
	case <-end:
	case <-time.After(stallTimeout):
	}
	if isClosed(t.complete) && t.returns == t.candidates {
		return returned
	}
	return maybeReturned
}

// watch must be called before a message is written.
func (r *returnTracker) watch(key returnKey) *watchedMessage {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.countPending() // those returns can't belong to this message
	w := &watchedMessage{key: key}
	r.unanswered = append(r.unanswered, w)
	return w
}

// answered must be called when a message is acked or nacked. The result is nil if no return can
// belong to the message, whose own return would have come before its answer.
func (r *returnTracker) answered(w *watchedMessage) *returnTally {
	r.mu.Lock() // another attempt may be taking this message's return from r.pending
	defer r.mu.Unlock()
	r.countPending()
	i := slices.Index(r.unanswered, w)
	r.unanswered = slices.Delete(r.unanswered, i, i+1)
	if t := w.tally; t != nil {
		t.answered++
		if t.answered == t.candidates {
			close(t.complete)
		}
	}
	return w.tally
}

func (r *returnTracker) countPending() {
	for {
		select {
		case ret, open := <-r.pending:
			if !open {
				return
			}
			r.count(returnKey{id: ret.MessageId, exchange: ret.Exchange, key: ret.RoutingKey})
		default:
			return
		}
	}
}

// count adds a return to the tally of its oldest candidate. The other candidates have the same
// tally, or none yet.
func (r *returnTracker) count(key returnKey) {
	hasKey := func(w *watchedMessage) bool { return w.key == key }
	oldest := slices.IndexFunc(r.unanswered, hasKey)
	if oldest < 0 {
		return
	}
	tally := r.unanswered[oldest].tally
	if tally == nil {
		tally = &returnTally{complete: make(chan struct{})}
	}
	tally.returns++
	for _, w := range r.unanswered[oldest:] {
		if w.tally == nil && hasKey(w) {
			w.tally = tally
			tally.candidates++
		}
	}
}
