package binder

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/stagger"
)

const (
	// defaultRenewInterval is how often a running consumer binds its queue again.
	defaultRenewInterval = 20 * time.Second
	// renewalCallsPerSecond limits the broker calls for the renewals of all consumers in a Group.
	// With many queues or destinations, the interval grows.
	renewalCallsPerSecond = 15
)

// SetRenewInterval overrides defaultRenewInterval. Tests call it before the consumer runs.
func (b *Binder) SetRenewal(d time.Duration) { b.renewInterval = d }

// KeepBound binds the queue repeatedly until ctx ends, in case a binding or the whole ladder was
// deleted. It does not declare the ladder, because that would restore one that was removed on
// purpose.
func (b *Binder) KeepBound(ctx context.Context, on *session.Session, destinations []string, timeout time.Duration) {
	slot := b.group.renewals.Join(b.renewalCalls(destinations))
	defer slot.Leave()
	for {
		if _, ok := slot.Wait(ctx, stagger.Limit{Rate: renewalCallsPerSecond, MinRound: b.renewInterval}); !ok {
			return
		}
		// Detach from ctx, because a context that ends during a call can close the shared
		// connection.
		setup, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		err := b.bind(setup, on, destinations, b.renewEntry)
		cancel()
		if ctx.Err() == nil && (err == nil || session.Refused(err) || errors.Is(err, ErrSwitching)) {
			b.NoteBinding(err)
		}
	}
}

// renewalCalls returns how many calls a renewal makes if nothing is missing.
func (b *Binder) renewalCalls(destinations []string) int {
	const ofEntry, marks = 2, 2
	direct, movable := b.splitDestinations(destinations)
	calls := len(direct) + len(movable)
	if b.ladderHasEntries() {
		calls += ofEntry
	}
	if len(movable) > 0 {
		calls += marks
	}
	return calls
}

// renewEntry renews the bindings into and out of the entry queue, which sits in front of the
// consumer's queue. It declares the entry queue only if it may be missing.
func (b *Binder) renewEntry(ctx context.Context, on *session.Session) error {
	if !b.entryExists.Load() {
		return b.bindEntry(ctx, on)
	}
	name := b.names.Queue()
	key, _ := b.ladder.BindingKey(b.entryDestination) // this destination is valid in every ladder
	bindings := []session.Request{declare.Binding(b.ladder.DeliveryExchange(), key, name), declare.Binding(name, "", b.queue)}
	return declare.Together(ctx, on, "bind queue "+name, bindings, func() error { return b.bindEntry(ctx, on) })
}

// SetBindErr stores why the queue could not be bound, or nil. It logs only the first of consecutive
// errors.
func (b *Binder) NoteBinding(err error) {
	b.mu.Lock()
	isFirst := err != nil && b.bindErr == nil
	b.bindErr = err
	b.mu.Unlock()
	if isFirst {
		b.logger.Error("ladder: binding the queue failed, messages without a binding are parked",
			b.program.Attributes(err, "queue", b.queue, "error", err)...)
	}
}

// BindErr returns why the last attempt to bind the queue failed, or nil.
func (b *Binder) Unbound() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.bindErr
}
