package binder

import (
	"context"
	"errors"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// This file declares the queue's entry queue.

type entryState int

const (
	entryUnknown  entryState = iota // not declared yet, or refused
	entryDeferred                   // missing, and not declared until a retry or the route needs it
	entryExists
)

// hasEntry reports whether the entry queue existed at the last check.
func (b *Binder) hasEntry() bool { return b.current().entry == entryExists }

// isDeferred reports whether declaring the entry queue is postponed until the first retry.
func (b *Binder) isDeferred() bool { return b.current().entry == entryDeferred }

// checkEntryExists returns nil if the entry queue exists, judging by the exchange of the same name.
func (b *Binder) checkEntryExists(ctx context.Context, on session.Caller) error {
	return session.Explain(on.Pipeline(ctx, declare.ExchangeExistsRequest(b.queue.Names.Queue())))
}

// useExistingEntry starts using the entry queue if it exists, for consumers that declare nothing.
func (b *Binder) useExistingEntry(ctx context.Context, on *session.Session) error {
	if !b.config.HasEntries {
		return nil
	}
	err := b.recordEntry(b.checkEntryExists(ctx, on))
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

// declareEntryIfPermitted declares the entry queue if the user may bind the queue. An entry queue
// that does not lead to the queue would park the retries of a passive consumer.
func (b *Binder) declareEntryIfPermitted(ctx context.Context, on session.Caller) error {
	neverExists := route.Unbind{Source: b.queue.Names.Queue(), Key: "permission", Destination: b.queue.Name}
	if err := on.Pipeline(ctx, request(neverExists)); err != nil {
		return b.recordEntry(declare.WrapError("bind queue "+b.queue.Name, err))
	}
	return b.declareEntry(ctx, on)
}

// ReconnectEntry declares the entry queue again if it exists, because a queue that was deleted and
// declared again has lost its binding to it.
func (b *Binder) ReconnectEntry(ctx context.Context, on session.Caller) error {
	if exists := b.config.HasEntries && b.checkEntryExists(ctx, on) == nil; exists {
		return b.declareEntryIfPermitted(ctx, on)
	}
	return nil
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

// deferEntry postpones declaring a temporary queue's entry queue until the first retry, because the
// entry queue is left behind when the broker deletes the temporary queue. An existing entry queue
// stays in use, because retries may be on their way to it.
func (b *Binder) deferEntry(ctx context.Context, on *session.Session, temporary bool) error {
	var err error
	if temporary && b.config.HasEntries {
		err = b.checkEntryExists(ctx, on)
	}
	if errors.Is(err, session.ErrMissing) {
		b.update(func(s *state) { s.entry = entryDeferred })
	} else {
		b.endDeferral()
	}
	if session.Refused(err) {
		return nil // bindAll reports a lack of permission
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
