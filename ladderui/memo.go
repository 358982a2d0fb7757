package ladderui

import (
	"context"
	"sync"
	"time"
)

// A cache keeps the result of a question whose answer can take long, such as the number of a million
// timers. Its zero value is empty.
//
// A result is reused for a second. If it was slow to make, later requests also get it at once, while a
// new one is made in the background.
type cache[T any] struct {
	mu            sync.Mutex
	last, loading *cacheEntry[T]
}

type cacheEntry[T any] struct {
	value                 T
	err                   error
	startedAt, finishedAt time.Time
	ready                 chan struct{}
}

const (
	slowLoadThreshold = 250 * time.Millisecond
	maxCacheAge       = 5 * time.Minute
)

// get returns a result of ask that is younger than oldest. If ctx ends first, ask goes on for the next
// request.
func (m *cache[T]) get(ctx context.Context, in *backgroundTasks, maxAge time.Duration, load func(context.Context) (T, error)) (value T, err error) {
	a := m.pickEntry(ctx, in, maxAge, load)
	select {
	case <-a.ready:
	case <-ctx.Done():
	}
	select {
	case <-a.ready:
		return a.value, a.err
	default:
		return value, ctx.Err()
	}
}

func (m *cache[T]) pickEntry(ctx context.Context, in *backgroundTasks, maxAge time.Duration, load func(context.Context) (T, error)) *cacheEntry[T] {
	m.mu.Lock()
	defer m.mu.Unlock()
	var took, age time.Duration
	if m.last != nil {
		took, age = m.last.finishedAt.Sub(m.last.startedAt), time.Since(m.last.finishedAt)
		// An open page keeps the question running for a fifth of the time at most.
		if age < time.Second || m.last.err == nil && age < min(4*took, maxAge) {
			return m.last
		}
	}
	if m.loading == nil {
		a := &cacheEntry[T]{startedAt: time.Now(), ready: make(chan struct{})}
		m.loading = a
		in.start(ctx, func(ctx context.Context) { m.fill(ctx, a, load) })
	}
	if took > slowLoadThreshold && age < maxAge {
		return m.last
	}
	return m.loading
}

func (m *cache[T]) fill(ctx context.Context, a *cacheEntry[T], load func(context.Context) (T, error)) {
	a.value, a.err = load(ctx)
	a.finishedAt = time.Now()
	close(a.ready)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.loading == a {
		m.last, m.loading = a, nil
	}
}

// invalidate makes the next request wait for a new result.
func (m *cache[T]) invalidate() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.last, m.loading = nil, nil
}
