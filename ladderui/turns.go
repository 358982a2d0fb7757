package ladderui

import (
	"context"
	"errors"
	"sync"
	"time"
)

// keyedLock lets one request at a time do a task, such as reading a queue. Messages that one request is
// reading would be missing for another.
type keyedLock struct {
	mu     sync.Mutex
	locked map[string]chan struct{} // by task; closed at the end of the turn
}

// How long a request waits for its turn.
const (
	lockTimeout      = 20 * time.Second
	shortLockTimeout = time.Second // if it can do without
)

var errBusy = errors.New("another request is reading or replaying these messages: try again when it has finished")

// lock waits for the turn to do a task. Call end afterwards.
func (t *keyedLock) lock(ctx context.Context, key string, wait time.Duration) (end func(), err error) {
	for timeout := time.After(wait); ; {
		end, released := t.tryLock(key)
		if end != nil {
			return end, nil
		}
		select {
		case <-released:
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-timeout:
			return nil, errBusy
		}
	}
}

func (t *keyedLock) tryLock(key string) (end func(), released <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if released, taken := t.locked[key]; taken {
		return nil, released
	}
	if t.locked == nil {
		t.locked = map[string]chan struct{}{}
	}
	t.locked[key] = make(chan struct{})
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		close(t.locked[key])
		delete(t.locked, key)
	}, nil
}
