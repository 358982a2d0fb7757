package binder

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
)

// This file binds the queue of a consumer.

// StartOptions has what a consumer knows when it starts on a session.
type StartOptions struct {
	Queue       declare.QueueInfo
	LadderSetup session.Setup // declares the ladder again if it is missing
	WasReady    bool          // the consumer has run before
}

// Start routes the destinations, and the consumer's own retries, to the consumer's queue. It then
// binds the queue to the user's exchanges. For a passive consumer, it only looks for the entry
// queue.
//
// Start does not wait if other routes can't be removed yet. Call Finish next, even if Start fails.
func (b *Binder) Start(ctx context.Context, on *session.Session, options StartOptions) error {
	if b.config.Passive {
		return b.useExistingEntry(ctx, on)
	}
	b.forgetRefusals()
	b.update(func(s *state) { s.facts.Kind = KindOf(options.Queue) })
	if err := b.deferEntry(ctx, on, options.Queue.Temporary); err != nil {
		return err
	}
	began := time.Now()
	err := b.bindWithoutWaiting(ctx, on)
	if errors.Is(err, session.ErrMissing) {
		if err = on.SetUpAgain(ctx, options.LadderSetup, began, err); err == nil {
			err = b.bindWithoutWaiting(ctx, on)
		}
	}
	rebindRefused := options.WasReady && session.Refused(err)
	if err == nil || rebindRefused || errors.Is(err, ErrOtherRoute) {
		b.recordResult(err) // better to consume without some bindings than not at all
		return b.startExchanges(ctx, on, options.WasReady)
	}
	return err
}

func (b *Binder) bindWithoutWaiting(ctx context.Context, on *session.Session) error {
	b.update(func(s *state) { s.overlap.mayPostpone = true })
	defer b.update(func(s *state) { s.overlap.mayPostpone = false })
	return b.bindAll(ctx, on, building)
}

// BindForPassive makes all bindings that a passive consumer of the queue needs.
func (b *Binder) BindForPassive(ctx context.Context, on *session.Session, kind route.Kind) error {
	b.update(func(s *state) { s.facts.Kind = kind })
	return b.bindAll(ctx, on, building)
}

// bindAll binds the retries and the destinations. It declares the entry queue, unless that is
// deferred.
func (b *Binder) bindAll(ctx context.Context, on *session.Session, mode bindMode) (err error) {
	defer func() {
		b.update(func(s *state) { s.bindFailed = err != nil })
		if err == nil {
			on.KnownBindings(b.queue.Ladder.Name).AddQueue(b.queue.Name)
		}
	}()
	direct, routed, invalid := b.keys("bind")
	// Bind the direct keys first. They include that of RetryDestination, which waiting retries and
	// consumers without an entry queue need. A failure means that the ladder was removed, or that
	// the user lacks permission to bind the queue. In both cases an entry queue would be useless.
	err = b.bindDirectly(ctx, on, append([]string{b.retryKey()}, direct...))
	if err != nil && !errors.Is(err, session.ErrAccessRefused) {
		return err
	}
	if err == nil && b.config.HasEntries && !b.isDeferred() {
		if err := b.bindEntry(ctx, on, mode); err != nil {
			return err
		}
	}
	if err == nil && len(b.config.Destinations) > 0 {
		b.warnIfLadderHasNoEntries()
	}
	return errors.Join(invalid, err, b.bindKeys(ctx, on, routed, mode))
}

func (b *Binder) bindEntry(ctx context.Context, on *session.Session, mode bindMode) error {
	if err := b.isolateIfNew(ctx, on); err != nil {
		return err
	}
	send := b.declareEntry
	if mode == renewing {
		send = b.renewEntry
	}
	if err := send(ctx, on); err != nil {
		return err
	}
	b.warnIfEntryRefused()
	return nil
}

var errNoEntries = errors.New("the ladder has no entry queues: unbind the queue before it is deleted")

func (b *Binder) warnIfLadderHasNoEntries() {
	isUnprotected := !b.config.HasEntries && !b.config.Classic
	if kind := b.current().facts.Kind; isUnprotected && kind == route.ShortLived {
		b.warnBoundDirectly(kind, errNoEntries)
	}
}

// recordResult stores the result of binding the queue. It logs only the first of consecutive
// errors.
func (b *Binder) recordResult(err error) {
	var isFirst bool
	b.update(func(s *state) {
		isFirst = err != nil && s.bindErr == nil
		s.bindErr = err
	})
	if isFirst {
		b.config.Logger.Error("ladder: binding the queue failed, messages without a binding are parked",
			b.config.Hints.Attributes(err, "queue", b.queue.Name, "error", err)...)
	}
}

// Err returns why the last attempt to bind the consumer's queue failed, or nil.
func (b *Binder) Err() error { return b.current().bindErr }

// FollowsRoute reports whether the consumer would avoid binding its queue directly if the queue had
// a splitter. A direct binding would deliver each delayed message twice.
func (b *Binder) FollowsRoute() bool {
	if b.config.Passive {
		return b.config.HasEntries
	}
	return b.current().entry != entryUnknown
}

// Lifetime returns a context that ends with Stop. A session runs its setups in the background, so
// those that bind the queue must do so [session.OnBehalfOf] this context.
func (b *Binder) Lifetime() context.Context { return b.lifetime }

// Stop ends the Lifetime. Call it when the consumer has finished its messages.
func (b *Binder) Stop() { b.stop() }
