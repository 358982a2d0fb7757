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

// lock locks the key. It returns errBusy if the key is still taken after the given time.
func (l *keyedLock) lock(ctx context.Context, key string, wait time.Duration) (unlock func(), err error) {
	for timeout := time.After(wait); ; {
		unlock, released := l.tryLock(key)
		if unlock != nil {
			return unlock, nil
		}
		select {
		case <-released:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-timeout:
			return nil, errBusy
		}
	}
}

func (l *keyedLock) tryLock(key string) (unlock func(), released <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if released, taken := l.locked[key]; taken {
		return nil, released
	}
	if l.locked == nil {
		l.locked = map[string]chan struct{}{}
	}
	l.locked[key] = make(chan struct{})
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		close(l.locked[key])
		delete(l.locked, key)
	}, nil
}
