package ladderui

import (
	"context"
	"sync"
	"time"
)

// A cache holds one value that can be slow to load, such as the count of a million timers. The zero
// value is an empty cache.
//
// Every result is reused for a second.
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

// get returns a result of load that is younger than maxAge. If the last load was slow, get returns
// the cached result at once and refreshes it in the background. If ctx ends while get waits, the
// load continues, so that a later request can use its result.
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

// pickEntry returns the cached entry or the one that is loading. It starts a load if one is needed.
func (m *cache[T]) pickEntry(ctx context.Context, in *backgroundTasks, maxAge time.Duration, load func(context.Context) (T, error)) *cacheEntry[T] {
	m.mu.Lock()
	defer m.mu.Unlock()
	var took, age time.Duration
	if m.last != nil {
		took, age = m.last.finishedAt.Sub(m.last.startedAt), time.Since(m.last.finishedAt)
		// Reuse a value for four times as long as it took to load, so that a polling page keeps
		// load running for at most a fifth of the time.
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

// invalidate discards the cached result, and also the result of a load that is still running.
func (m *cache[T]) invalidate() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.last, m.loading = nil, nil
}
