// Package binder binds a queue to a ladder, and keeps it bound. Package route decides which bindings
// the queue needs. This package finds the facts for that decision, and sends the steps.
//
// An entry queue sits in front of a consumer's queue. While that queue is full or down, its retries
// and delayed messages wait in the entry queue instead of blocking the ladder.
package binder

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/table"
)

// A Ladder is the part of *ladder.Ladder that a Binder uses.
type Ladder interface {
	BindingKey(destination string) (string, error)
	RetryDestination(queue string) string
}

// Config configures a Binder.
type Config struct {
	Ladder     Ladder
	Target     route.Target
	HasEntries bool   // the ladder has entry queues
	Group      *Group // the same for all queues of one Connection
	AsMismatch MismatchFunc
	Hints      suggest.Program
	Logger     *slog.Logger
}

// A Binder manages the bindings of one queue.
type Binder struct {
	config Config
	queue  route.Target // short for config.Target

	warnDirectOnce  sync.Once
	warnNoEntryOnce sync.Once

	checkInterval, renewInterval, firstRenewal time.Duration
	renewal                                    Renewal

	lifetime context.Context
	stop     context.CancelFunc

	mu    sync.Mutex
	state state
}

// A state is what a Binder knows about its queue.
type state struct {
	facts      route.Facts // its marks are the guess for the next check
	route      route.Route // of the destinations that were bound last
	overlap    overlap
	refusal    error // why the broker has last refused a part of the route
	entry      entryState
	avoidEntry bool  // retries must bypass the entry queue
	renewed    bool  // the bindings have been renewed since the start
	bindFailed bool  // unlike bindErr, this includes temporary errors
	bindErr    error // see SetBindErr

	leftGuard route.Bind // the broker has not confirmed its removal
}

// New returns the Binder of a queue.
func New(config Config) *Binder {
	lifetime, stop := context.WithCancel(context.Background())
	return &Binder{
		config:        config,
		queue:         config.Target,
		checkInterval: defaultCheckInterval,
		renewInterval: defaultRenewInterval,
		firstRenewal:  defaultFirstRenewal,
		renewal:       make(Renewal, 1),
		lifetime:      lifetime,
		stop:          stop,
	}
}

func (b *Binder) current() state {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state
}

func (b *Binder) update(change func(*state)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.state)
}

// Lifetime returns a context that ends with Stop. A session runs its setups in the background, so
// those that bind the queue must do so [session.OnBehalfOf] this context.
func (b *Binder) Lifetime() context.Context { return b.lifetime }

// Stop ends the Lifetime. Call it when the consumer has finished its messages.
func (b *Binder) Stop() { b.stop() }

// maxShortExpiry is the longest x-expires of a short-lived queue.
const maxShortExpiry = time.Hour

// KindOf returns the kind of a queue.
//
// A temporary queue that refuses messages when it is full counts as permanent, because a stopped
// ladder is worse than an entry queue that stays behind. The shared entry queue can lose messages,
// so it is only for classic queues that soon go away. At-most-once dead-lettering loses more on the
// way to a quorum queue, and the deletion of a quorum queue rarely strands a message.
func KindOf(info declare.QueueInfo) route.Kind {
	expires, ok := table.Integer(info.Arguments["x-expires"])
	expiresSoon := info.Classic && ok && expires <= maxShortExpiry.Milliseconds()
	permanent := !info.Temporary && !info.Ephemeral
	switch {
	case permanent || declare.RejectsWhenFull(info.Arguments):
		return route.Permanent
	case info.Ephemeral || expiresSoon:
		return route.ShortLived
	}
	return route.Temporary
}

// SetKind sets the kind of the queue, which is permanent by default. Call it before Bind.
func (b *Binder) SetKind(kind route.Kind) { b.update(func(s *state) { s.facts.Kind = kind }) }

// ForgetRefusals makes Bind try again to declare the objects that the broker has refused.
func (b *Binder) ForgetRefusals() {
	b.update(func(s *state) {
		s.facts.Refused = route.Refusals{}
		s.refusal = nil
	})
}

// Refusal returns why the broker has refused a part of the best route, or nil.
func (b *Binder) Refusal() error { return b.current().refusal }

// SetBindErr stores the result of binding the queue. It logs only the first of consecutive errors.
func (b *Binder) SetBindErr(err error) {
	var isFirst bool
	b.update(func(s *state) {
		isFirst = err != nil && s.bindErr == nil
		s.bindErr = err
	})
	if isFirst {
		b.config.Logger.Error("ladder: binding the queue failed, messages without a binding are parked",
			b.config.Hints.Attributes(err, "queue", b.queue.Name, "error", err)...)
	}
}

// BindErr returns why the last attempt to bind the queue failed, or nil.
func (b *Binder) BindErr() error { return b.current().bindErr }
