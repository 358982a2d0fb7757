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
	ladder  Ladder
	queue   string
	group   *Group
	names   entry.Names
	address string // of retries that pass the entry
	logger  *slog.Logger
	program suggest.Program

	// declareEntry is nil if the ladder has no entries.
	declareEntry func(context.Context, *session.Session) error

	found    atomic.Bool // the entry exists
	refused  atomic.Bool // the broker has refused to declare it since ForgetRefusal
	deferred atomic.Bool // it is not declared before the first retry
	avoided  atomic.Bool // retries must not use it
	isolated atomic.Bool // at the last look, or what the first one expects
	looked   atomic.Bool // for that mark
	warning  sync.Once
	exposure sync.Once // the warning of WarnIfExposed

	renewal time.Duration // the shortest time between two renewals

	mu      sync.Mutex // guards unbound
	unbound error      // why the queue could not be bound again
}

// New returns the intake of a queue. declareEntry declares its entry, and is nil if the ladder has
// no entries.
func New(l Ladder, queue string, group *Group, declareEntry func(context.Context, *session.Session) error, program suggest.Program, logger *slog.Logger) *Binder {
	names := entry.Of(l.String(), queue)
	return &Binder{
		ladder: l, queue: queue, group: group, names: names, address: names.Address(), declareEntry: declareEntry,
		logger: logger, program: program, renewal: renewal,
	}
}

// Address returns the destination of retries that pass the entry.
func (in *Binder) Address() string { return in.address }

// HasEntry reports whether the entry existed at the last look.
func (in *Binder) HasEntry() bool { return in.found.Load() }

// DeclareEntry declares the entry and binds nothing else. The ladder must have entries.
func (in *Binder) DeclareEntry(ctx context.Context, on *session.Session) error {
	return in.declareEntry(ctx, on)
}

func (in *Binder) hasEntries() bool { return in.declareEntry != nil }

// ForgetRefusal makes Bind try again to declare an entry that the broker has refused.
func (in *Binder) ForgetRefusal() { in.refused.Store(false) }

// Prepare marks the queue as isolated if it is new, and if all queues are isolated or this one can
// be full. Other new queues stay open to earlier versions. Call Prepare before declaring the queue,
// so that any program that finds the queue also finds the mark.
func (in *Binder) Prepare(ctx context.Context, on *session.Session, arguments map[string]any) error {
	// The destinations of a temporary queue must end with it.
	if !in.hasEntries() || arguments["x-expires"] != nil {
		return nil
	}
	all, err := in.group.allIsolated(ctx, on, in.names.Ladder)
	if all || Rejects(arguments) {
		if !in.looked.Load() {
			in.isolated.Store(true) // the likely answer
		}
		// A queue that had an entry is not new: an operator may have undone its isolation.
		if in.isMissing(ctx, on) && errors.Is(in.LookForEntry(ctx, on), session.ErrMissing) {
			err = in.names.Isolated().Set(ctx, on)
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

// isMissing reports whether the queue certainly does not exist.
func (in *Binder) isMissing(ctx context.Context, on *session.Session) bool {
	return entry.CanLookFor(in.queue, on.VHost()) && errors.Is(session.Explain(on.Pipeline(ctx, declare.Look(in.queue))), session.ErrMissing)
}

// LookForEntry returns nil if the queue has an entry.
func (in *Binder) LookForEntry(ctx context.Context, on *session.Session) error {
	return session.Explain(on.Pipeline(ctx, func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclarePassive(in.names.Queue(), "fanout", true, false, true, noWait, nil)
	}))
}

// Find is for passive consumers: they use the entry if it exists.
func (in *Binder) Find(ctx context.Context, on *session.Session) error {
	if !in.hasEntries() {
		return nil
	}
	return in.note(in.LookForEntry(ctx, on))
}

// note stores the result of a call for the entry. A refusal is no error, because the queue works
// without its entry.
func (in *Binder) note(err error) error {
	if err != nil && !session.Refused(err) {
		return err
	}
	in.found.Store(err == nil)
	if err != nil {
		in.refused.Store(true)
		in.warn(err)
	}
	return nil
}

// TakesRetries reports whether retries go to the entry.
func (in *Binder) TakesRetries() bool { return in.found.Load() && !in.avoided.Load() }

// Avoid sends all further retries to the queue itself.
func (in *Binder) Avoid(reason error) {
	in.avoided.Store(true)
	in.warn(reason)
}

// Watch avoids the entry if a retry for it has also reached the queue directly. The copies would
// otherwise double with each attempt. It takes messages from the ladder's exchanges.
func (in *Binder) Watch(exchange, key string) {
	if strings.HasSuffix(key, in.address) && exchange != in.names.Queue() {
		in.Avoid(errors.New("a binding of the queue with a wildcard doubles them"))
	}
}

func (in *Binder) warn(reason error) {
	in.warning.Do(func() {
		in.logger.Warn("ladder: retries use no entry queue, and delay others while the queue is full or down",
			in.program.Attributes(reason, "queue", in.queue, "reason", suggest.WithRemedy(reason))...)
	})
}
