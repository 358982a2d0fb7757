package binder

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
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
	// renewalCallsPerSecond limits the broker calls with which all consumers in a Group check and
	// renew their bindings. With many queues or destinations, each consumer does both less often.
	renewalCallsPerSecond = 15
)

// SetRenewInterval overrides both default intervals. Tests call it before the consumer runs.
func (b *Binder) SetRenewInterval(d time.Duration) {
	b.checkInterval = d
	b.renewInterval = d
}

// SetCheckInterval overrides defaultCheckInterval. Tests call it before the consumer runs.
func (b *Binder) SetCheckInterval(d time.Duration) { b.checkInterval = d }

// A Renewal lets others ask a Binder to renew its bindings, without keeping the Binder in memory.
type Renewal chan struct{}

// Request makes KeepBound renew the bindings at once. It does not wait.
func (r Renewal) Request() {
	select {
	case r <- struct{}{}:
	default:
	}
}

// Renewal returns the Binder's Renewal.
func (b *Binder) Renewal() Renewal { return b.renewal }

// Renew requests a renewal from each of the group's Binders that keeps a queue bound to the ladder.
// These renewals are exempt from renewalCallsPerSecond, because messages may be parked meanwhile.
func (g *Group) Renew(ladder string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, b := range g.running {
		if b.names.Ladder == ladder {
			b.renewal.Request()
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
func (b *Binder) KeepBound(ctx context.Context, on *session.Session, destinations []string) {
	leave := b.group.join(b)
	defer leave()
	defer on.KnownBindings(b.names.Ladder).RemoveQueue(b.queue)
	go b.requestRenewals(ctx, on, destinations)
	for await.Signal(ctx, b.renewal) {
		done, err := on.AcquireStartSlot(ctx) // Group.Renew can wake hundreds of consumers
		if err != nil {
			return
		}
		err = b.bind(session.InBackground(ctx), on, destinations, b.renewEntry)
		done()
		if ctx.Err() == nil && errors.Is(err, session.ErrMissing) {
			on.KnownBindings(b.names.Ladder).Clear()
		}
		reportable := err == nil || session.Refused(err) || errors.Is(err, ErrSwitching)
		if ctx.Err() == nil && reportable {
			b.SetBindErr(err)
		}
	}
}

// requestRenewals requests a renewal whenever one is due, the last one has failed, or the check of
// the route fails.
func (b *Binder) requestRenewals(ctx context.Context, on *session.Session, destinations []string) {
	slot := b.group.renewals.Join(b.renewalCalls(destinations))
	defer slot.Leave()
	if !b.bindFailed.Load() {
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
		if due {
			elapsed = 0
		}
		if due || b.bindFailed.Load() || !b.checkRoute(ctx, on) {
			b.renewal.Request()
		}
	}
}

// checkRoute reports whether the queues and exchanges between the ladder and the consumer's queue
// exist. The last request is for an exchange, because only that request gets an answer, and
// answering for a queue makes the broker count its messages.
func (b *Binder) checkRoute(ctx context.Context, on *session.Session) bool {
	queue, exchange := declare.QueueExistsRequest, declare.ExchangeExistsRequest
	var requests []session.Request
	if b.entryExists.Load() {
		requests = append(requests, queue(b.names.Queue()), exchange(b.names.Queue()))
	}
	if b.usesShared.Load() {
		shared := entry.SharedQueue(b.names.Ladder)
		input := entry.SharedInput(b.names.Ladder)
		requests = append(requests, queue(shared), exchange(shared), exchange(input), exchange(b.names.Presence()))
	}
	requests = append(requests, exchange(b.ladder.DeliveryExchange()))
	err := session.Explain(on.Pipeline(session.InBackground(ctx), requests...))
	if ctx.Err() == nil && errors.Is(err, session.ErrMissing) {
		on.KnownBindings(b.names.Ladder).RemoveQueue(b.queue)
		b.logger.Warn("ladder: part of the queue's route was deleted, binding again; messages may have been parked, or deleted with an entry queue",
			"queue", b.queue, "missing", err, suggest.Key, b.hints.Command("status"))
	}
	return err == nil
}

// renewalCalls returns how many calls a renewal makes if nothing is missing.
func (b *Binder) renewalCalls(destinations []string) int {
	const (
		entryBindings = 2
		marks         = 2
	)
	direct, movable := b.splitDestinations(destinations)
	calls := len(direct) + len(movable)
	if b.ladderHasEntries() {
		calls += entryBindings
	}
	if len(movable) > 0 {
		calls += marks
	}
	if b.shortLived.Load() && len(movable) > 0 {
		requests, _ := b.entries.Shared(movable)
		calls += len(requests) - len(movable)
	}
	return calls
}

// renewEntry renews the entry queue's bindings, and declares that queue if it might be missing.
func (b *Binder) renewEntry(ctx context.Context, on *session.Session) error {
	if !b.entryExists.Load() {
		return b.bindEntry(ctx, on)
	}
	name := b.names.Queue()
	key, _ := b.ladder.BindingKey(b.entryDestination) // this destination is valid in every ladder
	bindings := []session.Request{declare.BindRequest(b.ladder.DeliveryExchange(), key, name), declare.BindRequest(name, "", b.queue)}
	return declare.Batch(ctx, on, "bind queue "+name, bindings, func() error { return b.bindEntry(ctx, on) })
}
