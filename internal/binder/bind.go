package binder

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

// Bind routes the destinations, and the consumer's own retries, to the consumer's queue. Unless
// DeferEntry has postponed that step, Bind also declares the entry queue.
func (b *Binder) Bind(ctx context.Context, on *session.Session, destinations []string) error {
	return b.bind(ctx, on, destinations, building)
}

// A bindMode says whether a route is built or renewed.
type bindMode int

const (
	building bindMode = iota // any part of the route may be missing
	renewing                 // the Binder has bound the same destinations before
)

// Start is like Bind, but does not wait if other routes can't be removed yet. Call Finish next, even
// if Start fails.
func (b *Binder) Start(ctx context.Context, on *session.Session, destinations []string) error {
	b.update(func(s *state) { s.overlap.mayPostpone = true })
	defer b.update(func(s *state) { s.overlap.mayPostpone = false })
	return b.Bind(ctx, on, destinations)
}

func (b *Binder) bind(ctx context.Context, on *session.Session, destinations []string, mode bindMode) (err error) {
	defer func() {
		b.update(func(s *state) { s.bindFailed = err != nil })
		if err == nil {
			on.KnownBindings(b.queue.Ladder.Name).AddQueue(b.queue.Name)
		}
	}()
	direct, routed, invalid := b.keysOf("bind", destinations)
	// Bind the direct keys first. They include that of RetryDestination, which waiting retries and
	// consumers without an entry queue need. A failure means that the ladder was removed, or that
	// the user lacks permission to bind the queue. In both cases an entry queue would be useless.
	err = b.bindDirectly(ctx, on, append([]string{b.retryKey()}, direct...))
	if err != nil && !errors.Is(err, session.ErrAccessRefused) {
		return err
	}
	if err == nil && b.config.HasEntries && !b.IsDeferred() {
		if err := b.isolateIfNew(ctx, on); err != nil {
			return err
		}
		bindEntry := b.declareEntry
		if mode == renewing {
			bindEntry = b.renewEntry
		}
		if err := bindEntry(ctx, on); err != nil {
			return err
		}
		b.warnIfEntryRefused()
	}
	if err == nil && len(destinations) > 0 {
		b.warnIfLadderHasNoEntries()
	}
	routeErr := session.ExplainInternalError(on.Version(), b.bindKeys(ctx, on, routed, mode))
	return errors.Join(invalid, err, routeErr)
}

// BindDestinations is like Bind, for a queue that may have no consumer of ours. It binds nothing for
// retries, and declares the entry queue only if the route needs it.
func (b *Binder) BindDestinations(ctx context.Context, on session.Caller, destinations []string) error {
	direct, routed, invalid := b.keysOf("bind", destinations)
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
	return errors.Join(invalid, b.bindDirectly(ctx, on, direct), b.BindKeys(ctx, on, routed))
}

// keysOf returns the binding keys of the valid destinations. The direct keys always lead straight to
// the queue, and the routed ones take the queue's route.
func (b *Binder) keysOf(verb string, destinations []string) (direct, routed []string, invalid error) {
	for _, destination := range destinations {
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

// BindKeys gives binding keys the queue's route, and removes their other routes. If the broker
// refuses the route's objects, BindKeys takes the next best route.
func (b *Binder) BindKeys(ctx context.Context, on session.Caller, keys []string) error {
	return session.ExplainInternalError(on.Version(), b.bindKeys(ctx, on, keys, building))
}

func (b *Binder) bindKeys(ctx context.Context, on session.Caller, keys []string, mode bindMode) error {
	if len(keys) == 0 {
		return nil
	}
	facts, err := b.readFacts(ctx, on)
	if err != nil {
		return err
	}
	plan := b.queue.Plan(facts, keys)
	if plan.Route == route.None {
		refusal := b.Refusal()
		b.ForgetRefusals() // the next renewal must try the queue's route again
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
		return b.bindKeys(ctx, on, keys, mode)
	}
	b.update(func(s *state) { s.route = plan.Route })
	if refusal := b.Refusal(); err == nil && plan.Route == route.Direct && refusal != nil {
		b.warnBoundDirectly(facts.Kind, refusal)
	}
	return err
}

// errRouteRefused means that a refusal was recorded, and that no key was bound.
var errRouteRefused = errors.New("the route was refused")

// follow sends the steps of a plan.
func (b *Binder) follow(ctx context.Context, on session.Caller, plan route.Plan, keys []string) error {
	if plan.Route.HasSplitter() && !b.HasEntry() {
		if err := b.DeclareEntry(ctx, on); err != nil {
			return err
		}
		if !b.HasEntry() {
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

// Unbind removes all routes of the destinations. A user who may only bind directly can't remove the
// other routes, which is an error only if the queue is seen to have one.
func (b *Binder) Unbind(ctx context.Context, on session.Caller, destinations []string) error {
	direct, routed, invalid := b.keysOf("unbind", destinations)
	keys := slices.Concat(direct, routed)
	var steps [][]route.Step
	for _, key := range keys {
		steps = append(steps, []route.Step{b.queue.UnbindDirect(key)})
	}
	err := errors.Join(invalid, b.sendAll(ctx, on, "unbind", keys, steps))
	endsRetries := slices.Contains(direct, b.retryKey()) || slices.Contains(destinations, b.queue.Names.Address())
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

// mayHaveIndirectRoute reports false if each of the queue's marks is missing or hidden from the user.
func (b *Binder) mayHaveIndirectRoute(ctx context.Context, on session.Caller) bool {
	names := b.queue.Names
	return slices.ContainsFunc([]string{names.Splitter(), names.Presence(), string(names.Isolated())}, func(exchange string) bool {
		return !session.Refused(on.Pipeline(ctx, declare.ExchangeExistsRequest(exchange)))
	})
}

var errNoEntries = errors.New("the ladder has no entry queues: unbind the queue before it is deleted")

func (b *Binder) warnIfLadderHasNoEntries() {
	if kind := b.current().facts.Kind; !b.config.HasEntries && kind == route.ShortLived {
		b.warnBoundDirectly(kind, errNoEntries)
	}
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
