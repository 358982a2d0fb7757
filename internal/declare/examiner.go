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

	mu           sync.Mutex
	foreign      bool   // the queue has differed from arguments
	lastAccepted *guess // the one that was right, or nil
	undisclosed  bool   // the broker does not tell the arguments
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
	foreign, undisclosed, g := e.foreign, e.undisclosed, guess{arguments: e.arguments}
	if e.lastAccepted != nil {
		g = *e.lastAccepted
	}
	e.mu.Unlock()
	g.arguments = maps.Clone(g.arguments)

	try := ensureQueue
	if foreign {
		try = compareExisting
	}
	found, err := try(ctx, on, e.queue, g)
	switch {
	case err != nil:
		return Facts{}, err
	case found.Ours:
		return g.queueInfo(), nil
	}
	var info Facts
	if !undisclosed && !errors.Is(found.refusal, session.ErrGarbled) {
		info, undisclosed = g.discover(ctx, on, e.queue, found.refusal)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.foreign, e.undisclosed, e.lastAccepted = true, undisclosed, nil
	if info.Arguments != nil {
		e.lastAccepted = &g
	} else {
		info.Temporary = info.Temporary || found.Temporary
	}
	return info, nil
}
