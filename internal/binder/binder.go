// Package binder binds a consumer's queue, directly or through its entry, and keeps it bound.
package binder

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// A Ladder is what an Intake needs of a *ladder.Ladder.
type Ladder interface {
	String() string
	DeliveryExchange() string
	BindingKey(destination string) (string, error)
	RetryDestination(queue string) string
	Bind(ctx context.Context, ch *amqp.Channel, queue string, destinations ...string) error
	Unbind(ctx context.Context, ch *amqp.Channel, queue string, destinations ...string) error
}

// An Binder leads a ladder's messages into one queue. Retries pass the queue's entry. Destinations
// do so only if the queue is marked as isolated: earlier versions bind the queue itself, and with
// both bindings each message would come twice.
type Binder struct {
	ladder           Ladder
	queue            string
	group            *Group
	names            entry.Names
	entryDestination string // of retries that pass the entry
	logger           *slog.Logger
	program          suggest.Program

	// declareEntry is nil if the ladder has no entries.
	declareEntry func(context.Context, *session.Session) error

	entryExists         atomic.Bool // the entry exists
	entryRefused        atomic.Bool // the broker has refused to declare it since ForgetRefusal
	entryDeferred       atomic.Bool // it is not declared before the first retry
	entryAvoided        atomic.Bool // retries must not use it
	isolated            atomic.Bool // at the last look, or what the first one expects
	isolatedKnown       atomic.Bool // for that mark
	warnNoEntryOnce     sync.Once
	warnNotIsolatedOnce sync.Once // the warning of WarnIfExposed

	renewInterval time.Duration // the shortest time between two renewals

	mu      sync.Mutex // guards unbound
	bindErr error      // why the queue could not be bound again
}

// New returns the intake of a queue. declareEntry declares its entry, and is nil if the ladder has
// no entries.
func New(l Ladder, queue string, group *Group, declareEntry func(context.Context, *session.Session) error, program suggest.Program, logger *slog.Logger) *Binder {
	names := entry.Of(l.String(), queue)
	return &Binder{
		ladder: l, queue: queue, group: group, names: names, entryDestination: names.Address(), declareEntry: declareEntry,
		logger: logger, program: program, renewInterval: defaultRenewInterval,
	}
}

// Address returns the destination of retries that pass the entry.
func (b *Binder) Address() string { return b.entryDestination }

// HasEntry reports whether the entry existed at the last look.
func (b *Binder) HasEntry() bool { return b.entryExists.Load() }

// DeclareEntry declares the entry and binds nothing else. The ladder must have entries.
func (b *Binder) DeclareEntry(ctx context.Context, on *session.Session) error {
	return b.declareEntry(ctx, on)
}

func (b *Binder) ladderHasEntries() bool { return b.declareEntry != nil }

// ForgetRefusal makes Bind try again to declare an entry that the broker has refused.
func (b *Binder) ForgetRefusal() { b.entryRefused.Store(false) }

// Prepare marks the queue as isolated if it is new, and if all queues are isolated or this one can
// be full. Other new queues stay open to earlier versions. Call Prepare before declaring the queue,
// so that any program that finds the queue also finds the mark.
func (b *Binder) Prepare(ctx context.Context, on *session.Session, arguments map[string]any) error {
	// The destinations of a temporary queue must end with it.
	if !b.ladderHasEntries() || arguments["x-expires"] != nil {
		return nil
	}
	all, err := b.group.allIsolated(ctx, on, b.names.Ladder)
	if all || Rejects(arguments) {
		if !b.isolatedKnown.Load() {
			b.isolated.Store(true) // the likely answer
		}
		// A queue that had an entry is not new: an operator may have undone its isolation.
		if b.isQueueMissing(ctx, on) && errors.Is(b.LookForEntry(ctx, on), session.ErrMissing) {
			err = b.names.Isolated().Set(ctx, on)
		}
	}
	if session.Refused(err) {
		return nil // Bind reports it
	}
	return err
}

// Rejects reports whether a queue with these arguments refuses messages when it is full.
func Rejects(arguments map[string]any) bool {
	overflow, _ := arguments["x-overflow"].(string)
	return strings.HasPrefix(overflow, "reject-publish") && (arguments["x-max-length"] != nil || arguments["x-max-length-bytes"] != nil)
}

// isQueueMissing reports whether the queue certainly does not exist.
func (b *Binder) isQueueMissing(ctx context.Context, on *session.Session) bool {
	return entry.CanLookFor(b.queue, on.VHost()) && errors.Is(session.Explain(on.Pipeline(ctx, declare.Look(b.queue))), session.ErrMissing)
}

// LookForEntry returns nil if the queue has an entry.
func (b *Binder) LookForEntry(ctx context.Context, on *session.Session) error {
	return session.Explain(on.Pipeline(ctx, func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclarePassive(b.names.Queue(), "fanout", true, false, true, noWait, nil)
	}))
}

// Find is for passive consumers: they use the entry if it exists.
func (b *Binder) Find(ctx context.Context, on *session.Session) error {
	if !b.ladderHasEntries() {
		return nil
	}
	return b.recordEntryResult(b.LookForEntry(ctx, on))
}

// recordEntryResult stores the result of a call for the entry. A refusal is no error, because the queue works
// without its entry.
func (b *Binder) recordEntryResult(err error) error {
	if err != nil && !session.Refused(err) {
		return err
	}
	b.entryExists.Store(err == nil)
	if err != nil {
		b.entryRefused.Store(true)
		b.warnNoEntry(err)
	}
	return nil
}

// TakesRetries reports whether retries go to the entry.
func (b *Binder) TakesRetries() bool { return b.entryExists.Load() && !b.entryAvoided.Load() }

// Avoid sends all further retries to the queue itself.
func (b *Binder) Avoid(reason error) {
	b.entryAvoided.Store(true)
	b.warnNoEntry(reason)
}

// Watch avoids the entry if a retry for it has also reached the queue directly. The copies would
// otherwise double with each attempt. It takes messages from the ladder's exchanges.
func (b *Binder) Watch(exchange, key string) {
	if strings.HasSuffix(key, b.entryDestination) && exchange != b.names.Queue() {
		b.Avoid(errors.New("a binding of the queue with a wildcard doubles them"))
	}
}

func (b *Binder) warnNoEntry(reason error) {
	b.warnNoEntryOnce.Do(func() {
		b.logger.Warn("ladder: retries use no entry queue, and delay others while the queue is full or down",
			b.program.Attributes(reason, "queue", b.queue, "reason", suggest.WithRemedy(reason))...)
	})
}
