package declare

import (
	"context"
	"errors"
	"maps"
	"sync"

	"github.com/rabbitladder/ladder/internal/session"
)

// An Examiner declares a consumer's queue, and learns its facts. The broker logs an error for each
// wrong guess, so the Examiner begins with what it has learned before.
type Examiner struct {
	queue     string
	arguments map[string]any

	mu      sync.Mutex
	foreign bool   // the queue has differed from arguments
	last    *guess // the one that was right, or nil
	mute    bool   // the broker does not tell the arguments
}

// NewExaminer returns the examiner of a queue that the consumer would declare with the arguments.
func NewExaminer(queue string, arguments map[string]any) *Examiner {
	return &Examiner{queue: queue, arguments: arguments}
}

// IsForeign reports whether the queue has ever differed from what the consumer would declare.
func (e *Examiner) IsForeign() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.foreign
}

// Examine returns the facts of the queue. It declares a missing queue, unless that is another
// program's: its bindings would be missing, and the broker would refuse its next declaration. The
// error is then that of Gone.
func (e *Examiner) Examine(ctx context.Context, on *session.Session) (Facts, error) {
	e.mu.Lock()
	foreign, mute, g := e.foreign, e.mute, guess{arguments: e.arguments}
	if e.last != nil {
		g = *e.last
	}
	e.mu.Unlock()
	g.arguments = maps.Clone(g.arguments)

	try := missing
	if foreign {
		try = existing
	}
	found, err := try(ctx, on, e.queue, g)
	switch {
	case err != nil:
		return Facts{}, err
	case found.Ours:
		return g.facts(), nil
	}
	var facts Facts
	if !mute && !errors.Is(found.refusal, session.ErrGarbled) {
		facts, mute = g.learn(ctx, on, e.queue, found.refusal)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.foreign, e.mute, e.last = true, mute, nil
	if facts.Arguments != nil {
		e.last = &g
	} else {
		facts.Temporary = facts.Temporary || found.Temporary
	}
	return facts, nil
}
