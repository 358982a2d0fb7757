package binder

import (
	"context"
	"errors"
	"slices"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
)

// Unbind removes all routes of the destinations. A user who may only bind directly can't remove the
// other routes, which is an error only if the queue is seen to have one.
func (b *Binder) Unbind(ctx context.Context, on session.Caller) error {
	direct, routed, invalid := b.keys("unbind")
	keys := slices.Concat(direct, routed)
	var steps [][]route.Step
	for _, key := range keys {
		steps = append(steps, []route.Step{b.queue.UnbindDirect(key)})
	}
	err := errors.Join(invalid, b.sendAll(ctx, on, "unbind", keys, steps))
	endsRetries := slices.Contains(direct, b.retryKey()) || slices.Contains(b.config.Destinations, b.queue.Names.Address())
	if b.config.HasEntries && endsRetries {
		routed = append(routed, b.queue.EntryKey())
	}
	steps = nil
	for _, key := range routed {
		steps = append(steps, b.queue.UnbindIndirect(key))
	}
	indirect := b.sendAll(ctx, on, "unbind", routed, steps)
	if errors.Is(indirect, session.ErrAccessRefused) && !b.mayHaveIndirectRoute(ctx, on) {
		b.config.Logger.Warn("ladder: this user may remove only direct bindings, so the queue stays bound if another user has given it another route",
			"queue", b.queue.Name, "error", indirect)
		return err
	}
	return errors.Join(err, indirect)
}

// mayHaveIndirectRoute reports false if each of the queue's marks is missing or hidden from the
// user.
func (b *Binder) mayHaveIndirectRoute(ctx context.Context, on session.Caller) bool {
	names := b.queue.Names
	return slices.ContainsFunc([]string{names.Splitter(), names.Presence(), string(names.Isolated())}, func(exchange string) bool {
		return !session.Refused(on.Pipeline(ctx, declare.ExchangeExistsRequest(exchange)))
	})
}
