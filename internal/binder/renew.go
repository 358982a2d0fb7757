package binder

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/stagger"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// This file keeps a queue bound. AMQP cannot ask whether a binding exists, so the consumer binds
// again from time to time. Such a renewal writes to the broker's metadata store, even if nothing
// changes. Renewals are therefore rare, unless there is a sign of trouble. In between, the consumer
// checks that the queues and exchanges of its route exist, which only reads.

const (
	defaultCheckInterval = 20 * time.Second
	defaultRenewInterval = 2 * time.Minute
	// defaultFirstRenewal is how long after its start a consumer renews a route with a splitter. Another
	// program may have looked for the marks just before they changed, and added a direct binding.
	defaultFirstRenewal = 2 * time.Second
	// renewalCallsPerSecond limits the broker calls with which all consumers in a Group check and
	// renew their bindings. With many queues or destinations, each consumer does both less often.
	renewalCallsPerSecond = 15
)

// A Group is the state that the Binders of one Connection share. The zero value is ready for use.
type Group struct {
	renewals stagger.Schedule

	mu      sync.Mutex
	marks   map[string]*markState
	running []*Binder // one element for each running call of KeepBound
}

// SetRenewInterval overrides all default intervals. Tests call it before the consumer runs.
func (b *Binder) SetRenewInterval(d time.Duration) {
	b.checkInterval = d
	b.renewInterval = d
	b.firstRenewal = d
}

// SetCheckInterval overrides defaultCheckInterval. Tests call it before the consumer runs.
func (b *Binder) SetCheckInterval(d time.Duration) { b.checkInterval = d }

// RequestRenewal makes KeepBound renew the bindings at once. It does not wait.
func (b *Binder) RequestRenewal() {
	select {
	case b.renewal <- struct{}{}:
	default:
	}
}

// Renew requests a renewal from each of the group's Binders that keeps a queue bound to the ladder.
// These renewals are exempt from renewalCallsPerSecond, because messages may be parked meanwhile.
func (g *Group) Renew(ladder string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, b := range g.running {
		if b.queue.Ladder.Name == ladder {
			b.RequestRenewal()
		}
	}
}

func (g *Group) join(b *Binder) (leave func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running = append(g.running, b)
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		i := slices.Index(g.running, b)
		g.running = slices.Delete(g.running, i, i+1)
	}
}

// KeepBound binds the queue repeatedly until ctx ends, in case a binding or the whole ladder was
// deleted. It never declares the ladder, which an operator may have removed on purpose.
func (b *Binder) KeepBound(ctx context.Context, on *session.Session) {
	leave := b.config.Group.join(b)
	defer leave()
	defer on.KnownBindings(b.queue.Ladder.Name).RemoveQueue(b.queue.Name)
	exchangeRounds := make(chan roundKind)
	var exchanges sync.WaitGroup
	defer exchanges.Wait()
	exchanges.Go(func() { b.keepExchangesBound(ctx, on, exchangeRounds) })
	go b.requestRenewals(ctx, on, exchangeRounds)
	for await.Signal(ctx, b.renewal) {
		done, err := on.AcquireStartSlot(ctx) // Group.Renew can wake hundreds of consumers
		if err != nil {
			return
		}
		err = b.bindAll(session.InBackground(ctx), on, renewing)
		done()
		b.update(func(s *state) { s.renewed = true })
		if ctx.Err() == nil && errors.Is(err, session.ErrMissing) {
			on.KnownBindings(b.queue.Ladder.Name).Clear()
		}
		reportable := err == nil || session.Refused(err)
		if ctx.Err() == nil && reportable {
			b.recordResult(err)
		}
	}
}

// requestRenewals requests a renewal whenever one is due, the last one has failed, or the check of
// the route fails. It passes each round on to keepExchangesBound.
func (b *Binder) requestRenewals(ctx context.Context, on *session.Session, exchangeRounds chan<- roundKind) {
	slot := b.config.Group.renewals.Join(b.renewalCalls())
	defer slot.Leave()
	if s := b.current(); s.route.HasSplitter() && !s.renewed {
		first := time.AfterFunc(b.firstRenewal, b.RequestRenewal)
		defer first.Stop()
	}
	if !b.current().bindFailed {
		_ = await.Sleep(ctx, b.checkInterval) // the queue has just been bound
	}
	// A random start spreads the renewals of consumers that have started together.
	elapsed := rand.N(b.renewInterval - b.checkInterval + 1)
	for {
		round, ok := slot.Wait(ctx, stagger.Limit{Rate: renewalCallsPerSecond, MinRound: b.checkInterval})
		if !ok {
			return
		}
		elapsed += round
		due := elapsed+round > b.renewInterval // the next round would be too late
		kind := checkRound
		if due {
			elapsed = 0
			kind = renewalRound
		}
		if due || b.current().bindFailed || !b.checkRoute(ctx, on) {
			b.RequestRenewal()
		}
		select {
		case exchangeRounds <- kind:
		case <-ctx.Done():
		}
	}
}

// checkRoute reports whether the queues and exchanges between the ladder and the consumer's queue
// exist. The last request is for an exchange, because only that request gets an answer, and
// answering for a queue makes the broker count its messages.
func (b *Binder) checkRoute(ctx context.Context, on *session.Session) bool {
	s := b.current()
	objects := b.queue.ForDestinations(s.route)
	if s.entry == entryExists {
		objects = slices.Concat(b.queue.Entry(), objects)
	}
	var requests []session.Request
	for _, q := range objects.Queues() {
		requests = append(requests, declare.QueueExistsRequest(q.Name))
	}
	for _, name := range append(objects.ExchangeNames(), b.queue.Ladder.Delivery) {
		requests = append(requests, declare.ExchangeExistsRequest(name))
	}
	err := session.Explain(on.Pipeline(session.InBackground(ctx), requests...))
	if ctx.Err() == nil && errors.Is(err, session.ErrMissing) {
		on.KnownBindings(b.queue.Ladder.Name).RemoveQueue(b.queue.Name)
		b.config.Logger.Warn("ladder: part of the queue's route was deleted, binding again; messages may have been parked, or deleted with an entry queue",
			"queue", b.queue.Name, "missing", err, suggest.Key, b.config.Hints.Command("status"))
	}
	return err == nil
}

// renewalCalls returns the most writes that a renewal makes if nothing is missing.
func (b *Binder) renewalCalls() int {
	const marks = 1
	direct, routed, _ := b.keys("bind")
	calls := 1 + len(direct)
	if b.config.HasEntries {
		calls += len(b.queue.Entry().Bindings())
	}
	if len(routed) > 0 {
		plan := b.queue.Plan(b.current().facts, routed)
		calls += marks + len(plan.Prepare.Bindings()) + len(slices.Concat(plan.Keys...))
	}
	for _, e := range b.config.Exchanges {
		calls += len(e.Bindings)
	}
	return calls
}

// renewEntry renews the entry queue's bindings, and declares that queue if it might be missing.
func (b *Binder) renewEntry(ctx context.Context, on session.Caller) error {
	if !b.hasEntry() {
		return b.declareEntry(ctx, on)
	}
	return declare.Batch(ctx, on, "bind queue "+b.queue.Names.Queue(), bindingRequests(b.queue.Entry()), func() error {
		err := b.declareEntry(ctx, on)
		// Another program may have given the queue a splitter. Otherwise the input is missing.
		_ = on.Pipeline(ctx, bindingRequests(b.queue.Input())...)
		return err
	})
}
