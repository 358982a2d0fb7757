package binder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// ErrOtherRoute means that destinations were not bound, because the broker refuses the route that
// the queue has.
var ErrOtherRoute = errors.New("not bound, because a direct binding beside the queue's route would double its messages")

// sharedDrainTime is how long a message may need to leave the shared entry queue.
const sharedDrainTime = 250 * time.Millisecond

// A bindMode says whether a route is built or renewed.
type bindMode int

const (
	building bindMode = iota // any part of the route may be missing
	renewing                 // the Binder has bound the same destinations before
)

// Bind routes the destinations to a queue that may have no consumer of ours. It binds nothing for
// retries, and declares the entry queue only if the route needs it.
func (b *Binder) Bind(ctx context.Context, on session.Caller, kind route.Kind) error {
	b.update(func(s *state) { s.facts.Kind = kind })
	direct, routed, invalid := b.keys("bind")
	if len(routed) > 0 {
		// Declare nothing for a queue or a ladder that is missing.
		err := on.Pipeline(ctx, declare.QueueExistsRequest(b.queue.Name), declare.ExchangeExistsRequest(b.queue.Ladder.Delivery))
		if err := declare.WrapError("bind queue "+b.queue.Name, err); errors.Is(err, session.ErrMissing) {
			return errors.Join(invalid, err)
		}
		if err := b.isolateIfNew(ctx, on); err != nil {
			return err
		}
	}
	return errors.Join(invalid, b.bindDirectly(ctx, on, direct), b.bindKeys(ctx, on, routed, building))
}

// keys returns the binding keys of the valid destinations. The direct keys always lead straight to
// the queue, and the routed ones take the queue's route.
func (b *Binder) keys(verb string) (direct, routed []string, invalid error) {
	for _, destination := range b.config.Destinations {
		switch key, err := b.config.Ladder.BindingKey(destination); {
		case err != nil:
			invalid = errors.Join(invalid, b.destinationError(verb, destination, err))
		case !b.config.HasEntries:
			direct = append(direct, key)
		case destination == b.queue.Names.Address(): // it is bound when the entry queue is declared
		case entry.IsRetry(destination):
			direct = append(direct, key)
		default:
			routed = append(routed, key)
		}
	}
	return direct, routed, invalid
}

func (b *Binder) retryKey() string {
	key, _ := b.config.Ladder.BindingKey(b.config.Ladder.RetryDestination(b.queue.Name)) // a retry destination is always valid
	return key
}

func (b *Binder) bindDirectly(ctx context.Context, on session.Caller, keys []string) error {
	var steps [][]route.Step
	for _, key := range keys {
		steps = append(steps, []route.Step{b.queue.BindDirect(key)})
	}
	return b.sendAll(ctx, on, "bind", keys, steps)
}

// bindKeys gives binding keys the queue's route, and removes their other routes.
func (b *Binder) bindKeys(ctx context.Context, on session.Caller, keys []string, mode bindMode) error {
	return session.ExplainInternalError(on.Version(), b.takeBestRoute(ctx, on, keys, mode))
}

// takeBestRoute calls itself for the next best route if the broker refuses a route's objects.
func (b *Binder) takeBestRoute(ctx context.Context, on session.Caller, keys []string, mode bindMode) error {
	if len(keys) == 0 {
		return nil
	}
	facts, err := b.readFacts(ctx, on)
	if err != nil {
		return err
	}
	plan := b.queue.Plan(facts, keys)
	if plan.Route == route.None {
		refusal := b.current().refusal
		b.forgetRefusals() // the next renewal must try the queue's route again
		return fmt.Errorf("ladder: bind queue %s: %w: %w", b.queue.Name, ErrOtherRoute, refusal)
	}
	if mode == renewing && b.mayKeepAutoDelete(ctx, on, plan) {
		plan = plan.WithoutAutoDelete()
	}
	if b.needsOverlap(on, plan.Route) {
		err = b.followWithOverlap(ctx, on, plan, keys)
	} else {
		err = b.follow(ctx, on, plan, keys)
	}
	if errors.Is(err, errRouteRefused) {
		return b.takeBestRoute(ctx, on, keys, mode)
	}
	b.update(func(s *state) { s.route = plan.Route })
	if refusal := b.current().refusal; err == nil && plan.Route == route.Direct && refusal != nil {
		b.warnBoundDirectly(facts.Kind, refusal)
	}
	return err
}

// errRouteRefused means that a refusal was recorded, and that no key was bound.
var errRouteRefused = errors.New("the route was refused")

// follow sends the steps of a plan.
func (b *Binder) follow(ctx context.Context, on session.Caller, plan route.Plan, keys []string) error {
	if plan.Route.HasSplitter() && !b.hasEntry() {
		if err := b.declareEntryIfPermitted(ctx, on); err != nil {
			return err
		}
		if !b.hasEntry() {
			return errRouteRefused
		}
	}
	send := b.sendPlan
	if needsGuard(on, plan) {
		send = b.sendGuardedPlan
	}
	err := send(ctx, on, plan, keys)
	if err != nil || len(plan.Finish) == 0 {
		return err
	}
	if err := await.Sleep(ctx, sharedDrainTime); err != nil {
		return err
	}
	return b.wrapError(Send(ctx, on, plan.Finish))
}

// recordRefusal returns errRouteRefused if err says that the broker refuses a route's objects.
func (b *Binder) recordRefusal(r route.Route, err error) error {
	if !session.Refused(err) || errors.Is(err, session.ErrMissing) {
		return err
	}
	b.update(func(s *state) {
		s.refusal = err
		if r == route.Shared {
			s.facts.Refused.Shared = true
		} else {
			s.facts.Refused.Splitter = true
		}
	})
	return errRouteRefused
}

// warnBoundDirectly logs the risk of a direct binding once.
func (b *Binder) warnBoundDirectly(kind route.Kind, reason error) {
	message := "ladder: queue is bound directly, so it delays the messages of all others while it is full or down"
	if kind == route.ShortLived {
		message = "ladder: short-lived queue is bound directly, so its deletion can stop the ladder for all destinations"
	}
	b.warnDirectOnce.Do(func() {
		b.config.Logger.Warn(message, b.config.Hints.Attributes(reason, "queue", b.queue.Name, "reason", suggest.WithRemedy(reason))...)
	})
}
