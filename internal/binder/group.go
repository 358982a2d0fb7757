package binder

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/stagger"
)

// A Group is the state that the Binders of one Connection share. The zero value is ready for use.
type Group struct {
	renewals stagger.Schedule

	mu    sync.Mutex
	marks map[string]*markState
}

// A markState remembers whether a marker exchange existed at the last check. Each check must guess
// the answer, and the broker logs an error for a wrong guess. Concurrent checks therefore wait for
// the result of the first.
type markState struct {
	firstCheck sync.Once
	exists     atomic.Bool
}

// allIsolated reports whether the ladder has the marker exchange of `ladder isolate --all`.
func (g *Group) allIsolated(ctx context.Context, on *session.Session, ladder string) (all bool, err error) {
	mark := g.markStateOf(ladder)
	check := sync.OnceFunc(func() {
		if all, err = entry.AllIsolated(ladder).Exists(ctx, on, mark.exists.Load()); err == nil {
			mark.exists.Store(all)
		}
	})
	mark.firstCheck.Do(check)
	check()
	return all, err
}

func (g *Group) markStateOf(ladder string) *markState {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.marks == nil {
		g.marks = map[string]*markState{}
	}
	if g.marks[ladder] == nil {
		g.marks[ladder] = new(markState)
	}
	return g.marks[ladder]
}
