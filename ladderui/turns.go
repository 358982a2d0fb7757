package ladderui

import (
	"context"
	"errors"
	"sync"
	"time"
)

// A keyedLock is a set of mutexes, one for each key. For example, requests lock a queue's name
// before they scan the queue, because one scan would miss the messages that another has fetched.
type keyedLock struct {
	mu     sync.Mutex
	locked map[string]chan struct{} // each channel is closed when its key is unlocked
}

const (
	lockTimeout      = 20 * time.Second
	shortLockTimeout = time.Second // for requests that can continue without the lock
)

var errBusy = errors.New("another request is reading or replaying these messages: try again when it has finished")

// lock waits until it has locked the key. It returns errBusy if that takes longer than wait.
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
