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

	mu      sync.Mutex
	ladders map[string]*expectation
}

// An expectation is the last answer about a mark. The broker logs an error for each look that expects
// the wrong one, so all others wait for the first look.
type expectation struct {
	first sync.Once
	set   atomic.Bool
}

// allIsolated reports whether the new queues of a ladder are isolated from the start.
func (g *Group) allIsolated(ctx context.Context, on *session.Session, ladder string) (all bool, err error) {
	e := g.expectation(ladder)
	look := sync.OnceFunc(func() {
		if all, err = entry.AllIsolated(ladder).Exists(ctx, on, e.set.Load()); err == nil {
			e.set.Store(all)
		}
	})
	e.first.Do(look)
	look()
	return all, err
}

func (g *Group) expectation(ladder string) *expectation {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ladders == nil {
		g.ladders = map[string]*expectation{}
	}
	if g.ladders[ladder] == nil {
		g.ladders[ladder] = new(expectation)
	}
	return g.ladders[ladder]
}
