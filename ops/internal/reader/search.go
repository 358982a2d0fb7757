package reader

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A search limits how long a reader looks for its next old message. New messages may never stop
// coming, so they do not prolong the search. Only a shrinking backlog does, because old messages
// can stand behind many new ones with a higher priority.
type search struct {
	deadline time.Time
	backlog  int // the fewest ready messages that the search has seen
}

const (
	// backlogInterval is the time within which the backlog must shrink.
	backlogInterval = 5 * time.Second
	// redeliveryTimeout is how long a reader waits for the next message that it has requeued.
	redeliveryTimeout = 2 * time.Second
)

func newSearch() search {
	return search{deadline: time.Now().Add(backlogInterval), backlog: math.MaxInt}
}

// continueSearch follows each fetch that has brought no old message. It ends the reading if the
// search is over.
func (r *Reader) continueSearch(ctx context.Context, s *search, isEmpty bool) error {
	if isEmpty {
		r.classifier.wasEmpty = true
	}
	if isEmpty && s.backlog > 0 {
		*s = search{deadline: time.Now().Add(r.requeueTimeout())}
	}
	isOver := r.isOver(ctx, s)
	if !isEmpty && !isOver {
		return nil
	}
	if again := r.classifier.reconsider(isOver); len(again) > 0 {
		*s = newSearch()
		return r.readAgain(again)
	}
	if isOver || r.classifier.reachedCount() {
		r.ended = true
		return nil
	}
	return await.Sleep(ctx, pollInterval)
}

// requeueTimeout returns how long to wait at an empty queue for messages to be requeued.
func (r *Reader) requeueTimeout() time.Duration {
	switch {
	case r.classifier.hasReconsidered():
		return max(r.MaxWait, redeliveryTimeout)
	case r.contended: // AwaitOthers has already waited in vain
		return 0
	}
	return r.MaxWait
}

// isOver reports whether the search has passed its deadline. It extends the deadline instead if the
// backlog has shrunk.
func (r *Reader) isOver(ctx context.Context, s *search) bool {
	if time.Now().Before(s.deadline) {
		return false
	}
	if s.backlog == 0 {
		return true
	}
	state, _ := broker.Count(ctx, r.Session, r.Queue) // the next fetch reports an error
	if state.Messages >= s.backlog {
		return true
	}
	*s = search{deadline: time.Now().Add(backlogInterval), backlog: state.Messages}
	return false
}

// readAgain requeues skipped messages, so that the reader gets them a second time.
func (r *Reader) readAgain(messages []candidate) error {
	tags := map[uint64]bool{}
	for _, m := range messages {
		if err := r.Session.Channel.Nack(m.tag, false, true); err != nil {
			return err
		}
		tags[m.tag] = true
	}
	r.unacked = slices.DeleteFunc(r.unacked, func(m unackedMessage) bool { return tags[m.tag] })
	return nil
}
