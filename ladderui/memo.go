package ladderui

import (
	"context"
	"sync"
	"time"
)

// A memo keeps the result of a question whose answer can take long, such as the number of a million
// timers. Its zero value is empty.
//
// A result is reused for a second. If it was slow to make, later requests also get it at once, while a
// new one is made in the background.
type memo[T any] struct {
	mu            sync.Mutex
	last, running *answer[T]
}

type answer[T any] struct {
	value       T
	err         error
	began, done time.Time
	ready       chan struct{}
}

const (
	slowAnswer   = 250 * time.Millisecond
	oldestAnswer = 5 * time.Minute
)

// get returns a result of ask that is younger than oldest. If ctx ends first, ask goes on for the next
// request.
func (m *memo[T]) get(ctx context.Context, in *background, oldest time.Duration, ask func(context.Context) (T, error)) (value T, err error) {
	a := m.choose(ctx, in, oldest, ask)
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

func (m *memo[T]) choose(ctx context.Context, in *background, oldest time.Duration, ask func(context.Context) (T, error)) *answer[T] {
	m.mu.Lock()
	defer m.mu.Unlock()
	var took, age time.Duration
	if m.last != nil {
		took, age = m.last.done.Sub(m.last.began), time.Since(m.last.done)
		// An open page keeps the question running for a fifth of the time at most.
		if age < time.Second || m.last.err == nil && age < min(4*took, oldest) {
			return m.last
		}
	}
	if m.running == nil {
		a := &answer[T]{began: time.Now(), ready: make(chan struct{})}
		m.running = a
		in.start(ctx, func(ctx context.Context) { m.run(ctx, a, ask) })
	}
	if took > slowAnswer && age < oldest {
		return m.last
	}
	return m.running
}

func (m *memo[T]) run(ctx context.Context, a *answer[T], ask func(context.Context) (T, error)) {
	a.value, a.err = ask(ctx)
	a.done = time.Now()
	close(a.ready)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == a {
		m.last, m.running = a, nil
	}
}

// forget makes the next request wait for a new result.
func (m *memo[T]) forget() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.last, m.running = nil, nil
}
