package declare

import (
	"context"
	"errors"
	"maps"
	"sync"

	"github.com/rabbitladder/ladder/internal/session"
)

// An Examiner declares a consumer's queue. If the queue exists with other arguments, the Examiner
// discovers them by guessing. The broker logs an error for each wrong guess, so the Examiner starts
// with the guess that was last accepted.
type Examiner struct {
	queue     string
	arguments map[string]any

	mu           sync.Mutex
	foreign      bool   // see IsForeign
	lastAccepted *guess // can be nil
	undisclosed  bool   // the broker's errors do not reveal the queue's arguments
}

// NewExaminer returns the examiner of a queue that the consumer would declare with the arguments.
func NewExaminer(queue string, arguments map[string]any) *Examiner {
	return &Examiner{queue: queue, arguments: arguments}
}

// IsForeign reports whether the queue has ever differed from what the consumer would declare, which
// means that another program owns it.
func (e *Examiner) IsForeign() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.foreign
}

// Examine returns the queue's properties, and declares the queue if it is missing. For a missing
// foreign queue it returns QueueGoneError instead: a queue created here would lack the owner's
// bindings, and the broker would refuse the owner's next declaration.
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
