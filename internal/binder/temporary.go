package binder

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// An entry would outlast a temporary queue, so such a queue gets none before its first retry.

// Defer says whether the queue is temporary. Call it before Bind. An entry that exists stays in
// use, because retries may be on their way to it.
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

// WarnIfExposed warns about a temporary queue that can stop all others. Its consumer does not
// isolate it, because each queue that is gone would then park messages. Call it after Bind.
func (b *Binder) WarnIfExposed(info declare.Facts) {
	if b.ladderHasEntries() && info.Temporary && Rejects(info.Arguments) && !b.isolated.Load() {
		b.warnNotIsolatedOnce.Do(func() {
			b.logger.Warn("ladder: temporary queue is not isolated, and delays all others while it is full: remove reject-publish, or isolate it",
				"queue", b.queue, suggest.Key, b.program.Command("isolate", b.queue))
		})
	}
}

// IsDeferred reports whether the entry waits for the first retry.
func (b *Binder) IsDeferred() bool { return b.entryDeferred.Load() }

// NeedEntry declares the entry if it was deferred. If that fails, retries go to the queue itself
// until the next call of Bind.
func (b *Binder) NeedEntry(ctx context.Context, connect func(context.Context) (*session.Session, error)) {
	if !b.entryDeferred.Load() {
		return
	}
	if on, err := connect(ctx); err == nil {
		_ = on.SetUpAgain(ctx, entrySetup{b}, time.Now(), nil)
	}
}

// An entrySetup declares a deferred entry, once for all retries that wait for it.
type entrySetup struct{ binder *Binder }

// SetUp declares the entry, unless it would lead nowhere.
func (s entrySetup) SetUp(ctx context.Context, on *session.Session) error {
	b := s.binder
	defer b.entryDeferred.Store(false)
	if b.bindEach(ctx, on, b.queue, []string{b.ladder.RetryDestination(b.queue)}) == nil {
		_ = b.bindEntry(ctx, on)
	}
	return nil
}

// Needs returns nil: without the ladder, the entry can wait.
func (entrySetup) Needs() session.Setup { return nil }
