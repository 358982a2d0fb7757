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
func (in *Binder) Defer(ctx context.Context, on *session.Session, temporary bool) error {
	var err error
	if temporary && in.hasEntries() {
		err = in.LookForEntry(ctx, on)
	}
	missing := errors.Is(err, session.ErrMissing)
	if missing {
		in.found.Store(false)
		in.isolated.Store(false)
	}
	in.deferred.Store(missing)
	if session.Refused(err) {
		return nil // Bind reports a lack of permission
	}
	return err
}

// WarnIfExposed warns about a temporary queue that can stop all others. Its consumer does not
// isolate it, because each queue that is gone would then park messages. Call it after Bind.
func (in *Binder) WarnIfExposed(facts declare.Facts) {
	if in.hasEntries() && facts.Temporary && Rejects(facts.Arguments) && !in.isolated.Load() {
		in.exposure.Do(func() {
			in.logger.Warn("ladder: temporary queue is not isolated, and delays all others while it is full: remove reject-publish, or isolate it",
				"queue", in.queue, suggest.Key, in.program.Command("isolate", in.queue))
		})
	}
}

// IsDeferred reports whether the entry waits for the first retry.
func (in *Binder) IsDeferred() bool { return in.deferred.Load() }

// NeedEntry declares the entry if it was deferred. If that fails, retries go to the queue itself
// until the next call of Bind.
func (in *Binder) NeedEntry(ctx context.Context, connect func(context.Context) (*session.Session, error)) {
	if !in.deferred.Load() {
		return
	}
	if on, err := connect(ctx); err == nil {
		_ = on.SetUpAgain(ctx, entrySetup{in}, time.Now(), nil)
	}
}

// An entrySetup declares a deferred entry, once for all retries that wait for it.
type entrySetup struct{ in *Binder }

// SetUp declares the entry, unless it would lead nowhere.
func (s entrySetup) SetUp(ctx context.Context, on *session.Session) error {
	in := s.in
	defer in.deferred.Store(false)
	if in.bindEach(ctx, on, in.queue, []string{in.ladder.RetryDestination(in.queue)}) == nil {
		_ = in.bindEntry(ctx, on)
	}
	return nil
}

// Needs returns nil: without the ladder, the entry can wait.
func (entrySetup) Needs() session.Setup { return nil }
