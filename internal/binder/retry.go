package binder

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/session"
)

// This file says which way a consumer's retries take, and binds that way.

// RetriesUseEntry reports whether retries pass through the entry queue. It first declares that
// queue if it was deferred. If that fails, retries go directly to the consumer's queue until the
// next renewal.
func (b *Binder) RetriesUseEntry(ctx context.Context, connect func(context.Context) (*session.Session, error)) bool {
	if b.isDeferred() {
		if on, err := connect(ctx); err == nil {
			_ = on.SetUpAgain(ctx, entrySetup{b}, time.Now(), nil)
		}
	}
	s := b.current()
	return s.entry == entryExists && !s.avoidEntry
}

// EntryDestination returns the destination that routes retries through the entry queue.
func (b *Binder) EntryDestination() string { return b.queue.Names.Address() }

// BindRetries binds the queue for retries, on the session that sends them. It ignores errors,
// because it requests a renewal, which reports them.
func (b *Binder) BindRetries(ctx context.Context, on *session.Session, viaEntry bool) {
	if b.config.Passive {
		return
	}
	ctx = session.OnBehalfOf(ctx, b.lifetime)
	bind := request(b.queue.BindDirect(b.retryKey()))
	known := on.KnownBindings(b.queue.Ladder.Name).HasQueue(b.queue.Name)
	if resumed := on.ProbeWrites(ctx, bind, known); resumed != nil {
		go func() {
			<-resumed
			b.RequestRenewal()
		}()
		return
	}
	_ = on.Pipeline(ctx, bind)
	if viaEntry {
		_ = b.sendEntry(ctx, on)
	}
	b.RequestRenewal() // these declarations can hide from checkRoute that an object was deleted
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
