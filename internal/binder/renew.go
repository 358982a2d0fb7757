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
	// renewal is how often a running consumer binds its queue again.
	renewal = 20 * time.Second
	// renewalRate limits the calls a second that a Group makes for that. With many queues or
	// destinations, renewals are rarer.
	renewalRate = 15
)

// SetRenewal sets the shortest time between two renewals. Tests call it before the consumer runs.
func (in *Binder) SetRenewal(d time.Duration) { in.renewal = d }

// KeepBound binds the queue repeatedly until ctx ends, in case a binding or the whole ladder was
// deleted. It does not declare the ladder, because that would restore one that was removed on
// purpose.
func (in *Binder) KeepBound(ctx context.Context, on *session.Session, destinations []string, timeout time.Duration) {
	seat := in.group.renewals.Join(in.renewalCalls(destinations))
	defer seat.Leave()
	for {
		if _, ok := seat.Wait(ctx, stagger.Limit{Rate: renewalRate, Shortest: in.renewal}); !ok {
			return
		}
		// A timeout drops the session.
		setup, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		err := in.bind(setup, on, destinations, in.renewEntry)
		cancel()
		if ctx.Err() == nil && (err == nil || session.Refused(err) || errors.Is(err, ErrSwitching)) {
			in.NoteBinding(err)
		}
	}
}

// renewalCalls returns how many calls a renewal makes if nothing is missing.
func (in *Binder) renewalCalls(destinations []string) int {
	const ofEntry, marks = 2, 2
	direct, movable := in.divide(destinations)
	calls := len(direct) + len(movable)
	if in.hasEntries() {
		calls += ofEntry
	}
	if len(movable) > 0 {
		calls += marks
	}
	return calls
}

// renewEntry is bindEntry, but declares nothing if the entry exists.
func (in *Binder) renewEntry(ctx context.Context, on *session.Session) error {
	if !in.found.Load() {
		return in.bindEntry(ctx, on)
	}
	name := in.names.Queue()
	key, _ := in.ladder.BindingKey(in.address) // an address is valid in every ladder
	bindings := []session.Request{declare.Binding(in.ladder.DeliveryExchange(), key, name), declare.Binding(name, "", in.queue)}
	return declare.Together(ctx, on, "bind queue "+name, bindings, func() error { return in.bindEntry(ctx, on) })
}

// NoteBinding stores for Unbound why the queue could not be bound, or nil. It logs an error unless
// the previous attempt failed, too.
func (in *Binder) NoteBinding(err error) {
	in.mu.Lock()
	worse := err != nil && in.unbound == nil
	in.unbound = err
	in.mu.Unlock()
	if worse {
		in.logger.Error("ladder: binding the queue failed, messages without a binding are parked",
			in.program.Attributes(err, "queue", in.queue, "error", err)...)
	}
}

// Unbound returns why the queue could not be bound again, or nil.
func (in *Binder) Unbound() error {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.unbound
}
