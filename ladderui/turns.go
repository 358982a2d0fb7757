package ladderui

import (
	"context"
	"errors"
	"sync"
	"time"
)

// turns lets one request at a time do a task, such as reading a queue. Messages that one request is
// reading would be missing for another.
type turns struct {
	mu    sync.Mutex
	taken map[string]chan struct{} // by task; closed at the end of the turn
}

// How long a request waits for its turn.
const (
	longWait  = 20 * time.Second
	shortWait = time.Second // if it can do without
)

var errBusy = errors.New("another request is reading or replaying these messages: try again when it has finished")

// take waits for the turn to do a task. Call end afterwards.
func (t *turns) take(ctx context.Context, task string, wait time.Duration) (end func(), err error) {
	for timeout := time.After(wait); ; {
		end, over := t.try(task)
		if end != nil {
			return end, nil
		}
		select {
		case <-over:
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-timeout:
			return nil, errBusy
		}
	}
}

func (t *turns) try(task string) (end func(), over <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if over, taken := t.taken[task]; taken {
		return nil, over
	}
	if t.taken == nil {
		t.taken = map[string]chan struct{}{}
	}
	t.taken[task] = make(chan struct{})
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		close(t.taken[task])
		delete(t.taken, task)
	}, nil
}
