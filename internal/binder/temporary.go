package binder

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// The entry queue, a buffer in front of the consumer's queue, is left behind when the broker
// deletes a temporary queue. A temporary queue therefore gets its entry queue only when a retry
// needs it.

// DeferEntry postpones declaring the entry queue if temporary is true. Call it before Bind. An
// existing entry queue stays in use, because retries may be on their way to it.
func (b *Binder) Defer(ctx context.Context, on *session.Session, temporary bool) error {
	var err error
	if temporary && b.ladderHasEntries() {
		err = b.LookForEntry(ctx, on)
	}
	missing := errors.Is(err, session.ErrMissing)
	if missing {
		b.entryExists.Store(false)
		b.isolated.Store(false)
	}
	b.entryDeferred.Store(missing)
	if session.Refused(err) {
		return nil // Bind reports a lack of permission
	}
	return err
}

// WarnIfNotIsolated warns about a temporary queue that blocks the whole ladder when it is full.
// Call it after Bind.
//
// Isolating the queue, which binds its destinations to the entry queue, would prevent that.
// Consumers do not do so themselves, because the bindings would outlive the queue and fill the
// parking queue.
func (b *Binder) WarnIfExposed(info declare.Facts) {
	if b.ladderHasEntries() && info.Temporary && Rejects(info.Arguments) && !b.isolated.Load() {
		b.warnNotIsolatedOnce.Do(func() {
			b.logger.Warn("ladder: temporary queue is not isolated, and delays all others while it is full: remove reject-publish, or isolate it",
				"queue", b.queue, suggest.Key, b.program.Command("isolate", b.queue))
		})
	}
}

// IsDeferred reports whether declaring the entry queue is postponed until the first retry.
func (b *Binder) IsDeferred() bool { return b.entryDeferred.Load() }

// DeclareDeferredEntry declares the entry queue if it was deferred. If that fails, retries go
// directly to the consumer's queue until the next call of Bind.
func (b *Binder) NeedEntry(ctx context.Context, connect func(context.Context) (*session.Session, error)) {
	if !b.entryDeferred.Load() {
		return
	}
	if on, err := connect(ctx); err == nil {
		_ = on.SetUpAgain(ctx, entrySetup{b}, time.Now(), nil)
	}
}

// An entrySetup is the session.Setup that declares a deferred entry queue. Concurrent retries share
// one run.
type entrySetup struct{ binder *Binder }

// SetUp declares the entry queue, unless the consumer's queue cannot be bound.
func (s entrySetup) SetUp(ctx context.Context, on *session.Session) error {
	b := s.binder
	defer b.entryDeferred.Store(false)
	if b.bindEach(ctx, on, b.queue, []string{b.ladder.RetryDestination(b.queue)}) == nil {
		_ = b.bindEntry(ctx, on)
	}
	return nil
}

// Needs returns no prerequisite, so that a missing ladder is not declared just for an entry queue.
func (entrySetup) Needs() session.Setup { return nil }
