package ladderui

import (
	"context"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/safe"
)

// A cache holds one value that can be slow to load, such as the count of a million timers. The zero
// value is an empty cache.
type cache[T any] struct {
	mu            sync.Mutex
	last, loading *cacheEntry[T]
	minAge        time.Duration // get reuses a value for at least this long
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

func newCacheEntry[T any]() *cacheEntry[T] {
	return &cacheEntry[T]{startedAt: time.Now(), ready: make(chan struct{})}
}

func (e *cacheEntry[T]) isFreshFor(askedAt time.Time) bool {
	isRecent := time.Since(e.startedAt) <= time.Second
	wasAwaited := e.finishedAt.After(askedAt)
	return e.err == nil && (isRecent || wasAwaited)
}

// getFresh returns the cached value if its load succeeded, and either started at most a second ago
// or ended after the caller asked. So callers that have waited for a slow load don't repeat it one
// after another. Otherwise getFresh calls load in the caller's goroutine.
func (c *cache[T]) getFresh(ctx context.Context, askedAt time.Time, load func(context.Context) (T, error)) (T, error) {
	c.mu.Lock()
	if last := c.last; last != nil && last.isFreshFor(askedAt) {
		c.mu.Unlock()
		return last.value, nil
	}
	entry := newCacheEntry[T]()
	c.loading = entry
	c.mu.Unlock()
	entry.value, entry.err = load(ctx)
	c.finish(entry)
	return entry.value, entry.err
}

// get returns a value that is younger than maxAge, and calls load if necessary. Every result, even
// an error, is reused for a second. If the last load was slow and its result is younger than
// maxAge, get returns that result at once and reloads in the background. If ctx ends while get
// waits, the load continues, so that a later request can use the result.
func (c *cache[T]) get(ctx context.Context, tasks *backgroundTasks, maxAge time.Duration, load func(context.Context) (T, error)) (value T, err error) {
	entry := c.pickEntry(ctx, tasks, maxAge, load)
	select {
	case <-entry.ready:
	case <-ctx.Done():
	}
	select {
	case <-entry.ready:
		return entry.value, entry.err
	default:
		return value, ctx.Err()
	}
}

// pickEntry returns the cached entry or the one that is loading. It starts a load if one is needed.
func (c *cache[T]) pickEntry(ctx context.Context, tasks *backgroundTasks, maxAge time.Duration, load func(context.Context) (T, error)) *cacheEntry[T] {
	c.mu.Lock()
	defer c.mu.Unlock()
	var took, age time.Duration
	if c.last != nil {
		took = c.last.finishedAt.Sub(c.last.startedAt)
		age = time.Since(c.last.finishedAt)
		if age < time.Second {
			return c.last
		}
		// Reuse a value for four times as long as it took to load. However often a page polls, at
		// most a fifth of the time is then spent loading.
		if c.last.err == nil && age < max(c.minAge, min(4*took, maxAge)) {
			return c.last
		}
	}
	if c.loading == nil {
		entry := newCacheEntry[T]()
		c.loading = entry
		c.startLoading(ctx, tasks, entry, load)
	}
	if took > slowLoadThreshold && age < maxAge {
		return c.last
	}
	return c.loading
}

func (c *cache[T]) startLoading(ctx context.Context, tasks *backgroundTasks, entry *cacheEntry[T], load func(context.Context) (T, error)) {
	fill := func(ctx context.Context) {
		entry.value, entry.err = load(ctx)
		c.finish(entry)
	}
	tasks.start(ctx, fill, func(err error) {
		entry.err = err
		c.finish(entry)
	})
}

// finish passes the result of a load to those who wait for it, and caches it.
func (c *cache[T]) finish(entry *cacheEntry[T]) {
	entry.finishedAt = time.Now()
	close(entry.ready)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.loading == entry {
		c.last = entry
		c.loading = nil
	}
}

// set stores a value that was loaded elsewhere, and discards the result of a running load.
func (c *cache[T]) set(value T) {
	entry := newCacheEntry[T]()
	entry.value = value
	entry.finishedAt = entry.startedAt
	close(entry.ready)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = entry
	c.loading = nil
}

// invalidate discards the cached result, and also the result of a load that is still running.
func (c *cache[T]) invalidate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last, c.loading = nil, nil
}

// backgroundTasks runs goroutines that outlive their HTTP request. The zero value is ready to use.
type backgroundTasks struct {
	mu      sync.Mutex
	running map[context.Context]context.CancelFunc
	group   safe.Group
}

const backgroundTimeout = time.Minute

func (b *backgroundTasks) start(ctx context.Context, work func(context.Context), onPanic func(error)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), backgroundTimeout)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.running == nil {
		b.running = map[context.Context]context.CancelFunc{}
	}
	b.running[ctx] = cancel
	b.group.Go("loading a part of the page", func() {
		defer b.forget(ctx)
		defer cancel()
		work(ctx)
	}, onPanic)
}

func (b *backgroundTasks) forget(ctx context.Context) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.running, ctx)
}

// stop cancels all tasks and waits for them to return. Call it after the last request.
func (b *backgroundTasks) stop() {
	b.mu.Lock()
	for _, cancel := range b.running {
		cancel()
	}
	b.mu.Unlock()
	b.group.Wait()
}
