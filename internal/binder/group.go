package binder

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/stagger"
)

// A Group is what the intakes of one Connection share. The zero value is ready for use.
type Group struct {
	renewals stagger.Schedule

	mu    sync.Mutex
	marks map[string]*markState
}

// An markState is the last answer about a mark. The broker logs an error for each look that expects
// the wrong one, so all others wait for the first look.
type markState struct {
	firstCheck sync.Once
	exists     atomic.Bool
}

// allIsolated reports whether the new queues of a ladder are isolated from the start.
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
