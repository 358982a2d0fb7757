package binder

import (
	"context"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
)

// This file guards auto-delete exchanges while they get bindings; see [route.Guard].

func needsGuard(on session.Caller, plan route.Plan) bool {
	return plan.AutoDeleteExchange() != "" && version.MayBreakExchanges(on.Version())
}

// SendGuarded adds one binding from an auto-delete exchange, under a guard if the broker needs one.
func SendGuarded(ctx context.Context, on session.Caller, guard, binding route.Bind) error {
	if !version.MayBreakExchanges(on.Version()) {
		return Send(ctx, on, []route.Step{binding})
	}
	err := Send(ctx, on, []route.Step{guard, binding, route.Unbind(guard)})
	if session.ChannelRefused(err) {
		_ = Send(ctx, on, []route.Step{route.Unbind(guard)}) // the first error says more
	}
	return err
}

// sendGuardedPlan is like sendPlan, but adds a guard first, and removes it afterwards. Each call
// takes a new key, because an operator removes a guard that has lasted for long.
func (b *Binder) sendGuardedPlan(ctx context.Context, on session.Caller, plan route.Plan, keys []string) error {
	if err := b.removeLeftGuard(ctx, on); err != nil {
		return err
	}
	guard := route.Guard(plan.AutoDeleteExchange(), route.NewGuardKey())
	plan = plan.WithGuard(guard)
	err := b.sendAtOnce(ctx, on, plan, plan.KeysWithRemoval(guard))
	if err == nil {
		return nil
	}
	if session.ChannelRefused(err) {
		err = b.sendKeyByKey(ctx, on, plan, keys)
	}
	b.update(func(s *state) { s.leftGuard = guard })
	if ctx.Err() == nil { // otherwise the bindings may still be on their way
		evenIfStopped := session.OnBehalfOf(ctx, context.WithoutCancel(ctx))
		_ = b.removeLeftGuard(evenIfStopped, on) // the next call tries again
	}
	return err
}

// removeLeftGuard removes the guard of a call that has failed, if there is one.
func (b *Binder) removeLeftGuard(ctx context.Context, on session.Caller) error {
	left := b.current().leftGuard
	if left == (route.Bind{}) {
		return nil
	}
	if err := on.Pipeline(ctx, request(route.Unbind(left))); err != nil && !session.ChannelRefused(err) {
		return b.wrapError(err)
	}
	b.update(func(s *state) {
		if s.leftGuard == left {
			s.leftGuard = route.Bind{}
		}
	})
	return nil
}

// mayKeepAutoDelete reports whether a renewal can leave the splitter or the presence exchange as it
// is. The renewal then needs no guard, which would stay behind if the program were killed.
//
// If someone has removed one of the splitter's bindings, undelayed messages pass through the entry
// queue until the next start.
func (b *Binder) mayKeepAutoDelete(ctx context.Context, on session.Caller, plan route.Plan) bool {
	s := b.current()
	isUnchanged := s.route == plan.Route && !s.bindFailed
	if !needsGuard(on, plan) || !isUnchanged {
		return false
	}
	return on.Pipeline(ctx, declare.ExchangeExistsRequest(plan.AutoDeleteExchange())) == nil
}
