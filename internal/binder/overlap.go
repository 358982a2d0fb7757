package binder

import (
	"context"
	"time"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
)

// This file keeps a destination's old route for a moment beside its new one. With Mnesia, a topic
// binding is stored in one transaction, and begins to route in a second one. A client that makes the
// same binding in between gets its answer at once. If that client removed the old route right away,
// the queue would miss messages.

// overlapTime is how long both routes stay. Delayed messages arrive twice meanwhile. On an overloaded
// RabbitMQ 4.0.5, the second transaction ended up to 42 ms after the early answer if one queue was
// bound, and up to 236 ms if twenty were.
const overlapTime = 250 * time.Millisecond

// finishTime is how long a move may go on after its context has ended.
const finishTime = 5 * time.Second

// An overlap is the state of the move to a new route.
type overlap struct {
	added       route.Route // the route whose bindings the broker has all confirmed
	ends        time.Time   // when other routes may be removed
	mayPostpone bool        // a consumer is starting, and must not wait
	postponed   bool        // Finish must remove the other routes
}

// needsOverlap reports whether another client's new binding could get us an early answer. RabbitMQ
// 3.10 uses one transaction, and 4.3 has no Mnesia. Nobody else binds a queue that the broker has named.
func (b *Binder) needsOverlap(on session.Caller, r route.Route) bool {
	v := on.Version()
	bindsInOneStep := version.Before(v, 3, 11, 0) || version.AtLeast(v, 4, 3, 0)
	return !bindsInOneStep && r != route.Direct && !entry.IsServerNamed(b.queue.Name)
}

// followWithOverlap is like follow, but removes other routes only when the plan's bindings are old
// enough.
func (b *Binder) followWithOverlap(ctx context.Context, on session.Caller, plan route.Plan, keys []string) error {
	if before := b.current(); before.overlap.added != plan.Route {
		err := b.follow(ctx, on, plan.Additions(), keys)
		if err != nil && !session.Refused(err) { // the other keys go on after a refused one
			return err
		}
		postpone := before.overlap.mayPostpone && err == nil
		b.update(func(s *state) {
			if err == nil {
				s.overlap.added = plan.Route
			}
			s.overlap.ends = time.Now().Add(overlapTime)
			s.overlap.postponed = postpone
		})
		if postpone {
			return nil
		}
	}
	// Giving up now would leave the queue bound twice.
	finishing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(finishTime, cancel) })
	defer stop()
	time.Sleep(time.Until(b.current().overlap.ends))
	return b.follow(finishing, on, plan, keys)
}

// Finish removes the routes that Start has left, or requests a renewal if that fails. It ignores the
// end of ctx.
func (b *Binder) Finish(ctx context.Context, on *session.Session) {
	pending := b.current().overlap
	if !pending.postponed {
		return
	}
	b.update(func(s *state) { s.overlap.postponed = false })
	time.Sleep(time.Until(pending.ends))
	_, routed, _ := b.keys("bind")
	if b.bindKeys(session.InBackground(context.WithoutCancel(ctx)), on, routed, building) != nil {
		b.RequestRenewal()
	}
}
