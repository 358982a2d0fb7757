package binder

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// This file declares the queue's entry queue, and says whether retries use it.

type entryState int

const (
	entryUnknown  entryState = iota // not declared yet, or refused
	entryDeferred                   // missing, and not declared until a retry or the route needs it
	entryExists
)

// EntryDestination returns the destination that routes retries through the entry queue.
func (b *Binder) EntryDestination() string { return b.queue.Names.Address() }

// HasEntry reports whether the entry queue existed at the last check.
func (b *Binder) HasEntry() bool { return b.current().entry == entryExists }

// IsDeferred reports whether declaring the entry queue is postponed until the first retry.
func (b *Binder) IsDeferred() bool { return b.current().entry == entryDeferred }

// RetriesUseEntry reports whether retries pass through the entry queue.
func (b *Binder) RetriesUseEntry() bool {
	s := b.current()
	return s.entry == entryExists && !s.avoidEntry
}

// CheckEntryExists returns nil if the entry queue exists, judging by the exchange of the same name.
func (b *Binder) CheckEntryExists(ctx context.Context, on session.Caller) error {
	return session.Explain(on.Pipeline(ctx, declare.ExchangeExistsRequest(b.queue.Names.Queue())))
}

// UseExistingEntry starts using the entry queue if it exists, for consumers that declare nothing.
func (b *Binder) UseExistingEntry(ctx context.Context, on *session.Session) error {
	if !b.config.HasEntries {
		return nil
	}
	err := b.recordEntry(b.CheckEntryExists(ctx, on))
	b.warnIfEntryRefused()
	return err
}

// declareEntry declares the entry queue, unless the broker has refused it before.
func (b *Binder) declareEntry(ctx context.Context, on session.Caller) error {
	if b.current().facts.Refused.Entry {
		return nil
	}
	err := b.sendEntry(ctx, on)
	if errors.Is(err, session.ErrMissing) {
		return err
	}
	return b.recordEntry(err)
}

func (b *Binder) sendEntry(ctx context.Context, on session.Caller) error {
	return Declare(ctx, on, "declare queue "+b.queue.Names.Queue(), b.queue.Entry(), b.config.AsMismatch)
}

// DeclareEntry declares the entry queue if the user may bind the queue. An entry queue that does not
// lead to the queue would park the retries of a passive consumer.
func (b *Binder) DeclareEntry(ctx context.Context, on session.Caller) error {
	neverExists := route.Unbind{Source: b.queue.Names.Queue(), Key: "permission", Destination: b.queue.Name}
	if err := on.Pipeline(ctx, request(neverExists)); err != nil {
		return b.recordEntry(declare.WrapError("bind queue "+b.queue.Name, err))
	}
	return b.declareEntry(ctx, on)
}

// recordEntry stores the result of declaring or checking the entry queue. It returns nil if the
// broker refused, because the queue also works without an entry queue.
func (b *Binder) recordEntry(err error) error {
	switch {
	case err == nil:
		b.update(func(s *state) { s.entry = entryExists })
	case session.Refused(err):
		b.update(func(s *state) {
			s.entry = entryUnknown
			s.facts.Refused.Entry = true
			s.refusal = err
		})
	default:
		return err
	}
	return nil
}

// AvoidEntry makes all further retries bypass the entry queue.
func (b *Binder) AvoidEntry(reason error) {
	b.update(func(s *state) { s.avoidEntry = true })
	b.warnNoEntry(reason)
}

// DetectDuplicateRetry checks whether a retry addressed to the entry queue has reached the
// consumer's queue directly. If so, a wildcard binding has copied the retry. Further retries then
// bypass the entry queue, because the copies would otherwise double with each attempt.
func (b *Binder) DetectDuplicateRetry(exchange, key string) {
	if strings.HasSuffix(key, b.queue.Names.Address()) && exchange != b.queue.Names.Queue() {
		b.AvoidEntry(errors.New("a binding of the queue with a wildcard doubles them"))
	}
}

func (b *Binder) warnIfEntryRefused() {
	if s := b.current(); s.facts.Refused.Entry {
		b.warnNoEntry(s.refusal)
	}
}

func (b *Binder) warnNoEntry(reason error) {
	b.warnNoEntryOnce.Do(func() {
		b.config.Logger.Warn("ladder: retries use no entry queue, and delay others while the queue is full or down",
			b.config.Hints.Attributes(reason, "queue", b.queue.Name, "reason", suggest.WithRemedy(reason))...)
	})
}

// DeferEntry postpones declaring a temporary queue's entry queue until the first retry, because the
// entry queue is left behind when the broker deletes the temporary queue. An existing entry queue
// stays in use, because retries may be on their way to it. Call DeferEntry before Bind.
func (b *Binder) DeferEntry(ctx context.Context, on *session.Session, temporary bool) error {
	var err error
	if temporary && b.config.HasEntries {
		err = b.CheckEntryExists(ctx, on)
	}
	if errors.Is(err, session.ErrMissing) {
		b.update(func(s *state) { s.entry = entryDeferred })
	} else {
		b.endDeferral()
	}
	if session.Refused(err) {
		return nil // Bind reports a lack of permission
	}
	return err
}

func (b *Binder) endDeferral() {
	b.update(func(s *state) {
		if s.entry == entryDeferred {
			s.entry = entryUnknown
		}
	})
}

// DeclareDeferredEntry declares the entry queue if it was deferred. If that fails, retries go
// directly to the consumer's queue until the next call of Bind.
func (b *Binder) DeclareDeferredEntry(ctx context.Context, connect func(context.Context) (*session.Session, error)) {
	if !b.IsDeferred() {
		return
	}
	if on, err := connect(ctx); err == nil {
		_ = on.SetUpAgain(ctx, entrySetup{b}, time.Now(), nil)
	}
}

// An entrySetup declares a deferred entry queue, once for all retries that are waiting.
type entrySetup struct{ binder *Binder }

// SetUp binds the consumer's queue, and declares the entry queue if that succeeds.
func (s entrySetup) SetUp(ctx context.Context, on *session.Session) error {
	b := s.binder
	defer b.endDeferral()
	ctx = session.OnBehalfOf(ctx, b.lifetime)
	if b.bindDirectly(ctx, on, []string{b.retryKey()}) == nil {
		_ = b.declareEntry(ctx, on)
		b.warnIfEntryRefused()
	}
	return nil
}

// Owner implements session.OwnedSetup.
func (s entrySetup) Owner() context.Context { return s.binder.lifetime }

// Needs returns no prerequisite, so that a missing ladder is not declared just for an entry queue.
func (entrySetup) Needs() session.Setup { return nil }
