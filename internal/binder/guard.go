package binder

import (
	"cmp"
	"context"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
)

// This file guards the queue's auto-delete exchange while it gets bindings; see [route.Guard].

func needsGuard(on session.Caller, plan route.Plan) bool {
	return plan.AutoDeleted() != "" && version.MayBreakExchanges(on.Version())
}

// sendGuarded is like sendPlan, but adds a guard first, and removes it afterwards.
func (b *Binder) sendGuarded(ctx context.Context, on session.Caller, plan route.Plan, keys []string) error {
	guard := route.Guard(plan.AutoDeleted(), b.takeGuardKey())
	plan = plan.WithGuard(guard)
	err := b.sendAtOnce(ctx, on, plan, route.Unbind(guard))
	if err == nil {
		return nil
	}
	defer b.removeGuard(ctx, on, guard)
	if session.ChannelRefused(err) {
		return b.sendKeyByKey(ctx, on, plan, keys)
	}
	return err
}

// removeGuard removes a guard even if the consumer has stopped. It sends nothing once ctx has ended,
// because the guarded bindings can still be on their way then.
func (b *Binder) removeGuard(ctx context.Context, on session.Caller, guard route.Bind) {
	ctx = session.OnBehalfOf(ctx, context.WithoutCancel(ctx))
	if ctx.Err() != nil || on.Pipeline(ctx, request(route.Unbind(guard))) != nil {
		b.update(func(s *state) { s.leftGuardKey = guard.Key })
	}
}

// takeGuardKey returns a key that no other call uses. If an earlier call may have left its guard,
// it returns that key, so that the guard is removed now.
func (b *Binder) takeGuardKey() string {
	var left string
	b.update(func(s *state) {
		left = s.leftGuardKey
		s.leftGuardKey = ""
	})
	return cmp.Or(left, route.NewGuardKey())
}

// mayKeepSplitter reports whether a renewal can leave the splitter as it is. The renewal then needs
// no guard, which would stay behind if the program were killed.
//
// If someone has removed one of the splitter's bindings, undelayed messages pass through the entry
// queue until the next start. A presence exchange is always renewed, because the shared entry queue
// would give other queues a second copy of such messages.
func (b *Binder) mayKeepSplitter(ctx context.Context, on session.Caller, plan route.Plan) bool {
	s := b.current()
	isUnchanged := s.route == plan.Route && !s.bindFailed
	if !plan.Route.HasSplitter() || !needsGuard(on, plan) || !isUnchanged {
		return false
	}
	return on.Pipeline(ctx, declare.ExchangeExistsRequest(b.queue.Names.Splitter())) == nil
}
