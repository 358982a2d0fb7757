package ladder

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
)

// An intake leads a ladder's messages into one queue. Retries pass the queue's entry. Destinations
// do so only if the queue is marked as isolated: earlier versions bind the queue itself, and with
// both bindings each message would come twice.
type intake struct {
	ladder *Ladder
	queue  string
	names  entry.Names
	logger *slog.Logger

	entered  atomic.Bool // retries go to the entry
	refused  atomic.Bool // the broker has refused the entry since the last call of prepare
	isolated atomic.Bool // at the last look
	reported atomic.Bool // the log has a refusal
}

func newIntake(l *Ladder, queue string, logger *slog.Logger) *intake {
	return &intake{ladder: l, queue: queue, names: entry.Of(l.geometry, queue), logger: logger}
}

// prepare marks the queue as isolated if it is new, and if all queues are isolated or this one can
// be full. Other new queues stay open to earlier versions. Call prepare before declaring the queue,
// so that any program that finds the queue also finds the mark.
func (in *intake) prepare(ctx context.Context, on *session.Session, arguments map[string]any) error {
	in.refused.Store(false)
	// The destinations of a temporary queue must end with it.
	if !in.ladder.hasEntries() || arguments["x-expires"] != nil {
		return nil
	}
	err := in.lookForEntry(ctx, on)
	if errors.Is(err, ErrTopologyMissing) {
		var all bool
		if all, err = entry.AllIsolated(in.ladder.geometry).Exists(ctx, on, false); all || rejects(arguments) && in.isMissing(ctx, on) {
			err = in.names.Isolated().Set(ctx, on)
		}
	}
	if session.Refused(err) {
		return nil // bind reports it
	}
	return err
}

// rejects reports whether a queue with these arguments refuses messages when it is full.
func rejects(arguments map[string]any) bool {
	overflow, _ := arguments["x-overflow"].(string)
	return strings.HasPrefix(overflow, "reject-publish") && (arguments["x-max-length"] != nil || arguments["x-max-length-bytes"] != nil)
}

// isMissing reports whether the queue certainly does not exist.
func (in *intake) isMissing(ctx context.Context, on *session.Session) bool {
	return canLookFor(in.queue, on.VHost()) && errors.Is(session.Explain(on.Do(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclarePassive(in.queue, true, false, false, false, nil)
		return err
	})), ErrTopologyMissing)
}

// canLookFor reports whether a passive declaration is safe. RabbitMQ 4.3.6 closes the connection if
// it has to cut a character in two to shorten its error.
func canLookFor(queue, vhost string) bool {
	return len(queue)+len(vhost) <= 200 || isASCII(queue+vhost)
}

func (in *intake) lookForEntry(ctx context.Context, on *session.Session) error {
	return session.Explain(on.Do(ctx, func(ch *amqp.Channel) error {
		return ch.ExchangeDeclarePassive(in.names.Queue(), "fanout", true, false, true, false, nil)
	}))
}

// find is for passive consumers: they use the entry if it exists.
func (in *intake) find(ctx context.Context, on *session.Session) error {
	if !in.ladder.hasEntries() {
		return nil
	}
	return in.note(in.lookForEntry(ctx, on))
}

// note stores the result of a call for the entry. A refusal is no error, because the queue works
// without its entry.
func (in *intake) note(err error) error {
	switch {
	case err == nil:
		in.entered.Store(true)
	case session.Refused(err):
		in.doWithoutEntry(err)
	default:
		return err
	}
	return nil
}

// doWithoutEntry sends retries to the queue itself until the consumer connects again.
func (in *intake) doWithoutEntry(reason error) {
	in.entered.Store(false)
	in.refused.Store(true)
	if !in.reported.Swap(true) {
		in.logger.Warn("ladder: retries use no entry queue, and delay others while the queue is full or down",
			"queue", in.queue, "reason", withRemedy(reason))
	}
}

// bind declares the entry, and binds the retries and the destinations.
func (in *intake) bind(ctx context.Context, on *session.Session, destinations []string) error {
	// Earlier versions need this binding. It fails if the ladder was removed, which must not get
	// an entry again.
	retries := in.ladder.bindEach(ctx, on, in.queue, []string{in.ladder.RetryDestination(in.queue)})
	if retries != nil && !errors.Is(retries, ErrAccessRefused) {
		return retries
	}
	if in.ladder.hasEntries() && !in.refused.Load() {
		err := in.ladder.declareEntry(ctx, on, in.queue)
		if errors.Is(err, ErrTopologyMissing) || in.note(err) != nil {
			return err
		}
	}
	return errors.Join(retries, in.bindDestinations(ctx, on, destinations))
}

// declareEntry declares a queue's entry. The exchange comes after the binding of the retries,
// because passive consumers rely on that binding when they find the exchange.
func (l *Ladder) declareEntry(ctx context.Context, on *session.Session, queue string) error {
	t := l.entryObjects(queue)
	return on.Do(ctx, func(ch *amqp.Channel) error {
		retries := step{"bind queue " + t.Queues[0].Name, func() error { return declareBindings(ch, t.Bindings[:1]) }}
		return run(ctx, slices.Insert(declareSteps(ch, t), 1, retries))
	})
}

// bindDestinations binds destinations to the queue or to its entry. It repeats that if an operator
// has switched between the two meanwhile.
func (in *intake) bindDestinations(ctx context.Context, on *session.Session, destinations []string) error {
	l := in.ladder
	if l.hasEntries() { // the entry has this binding
		destinations = slices.DeleteFunc(slices.Clone(destinations), func(d string) bool { return d == in.names.Address() })
	}
	movable := slices.DeleteFunc(slices.Clone(destinations), isRetry)
	if !l.hasEntries() || len(movable) == 0 {
		return l.bindEach(ctx, on, in.queue, destinations)
	}
	isolated, err := in.isIsolated(ctx, on)
	if errors.Is(err, ErrAccessRefused) {
		return l.bindEach(ctx, on, in.queue, destinations)
	}
	for switched := false; err == nil; switched = true {
		var failed error
		switch {
		case isolated:
			failed = l.rebindEach(ctx, on, in.queue, in.names.Queue(), movable)
		case switched:
			failed = l.rebindEach(ctx, on, in.names.Queue(), in.queue, movable)
		default:
			failed = l.bindEach(ctx, on, in.queue, movable)
		}
		before := isolated
		if isolated, err = in.isIsolated(ctx, on); err == nil && isolated == before {
			retries := slices.DeleteFunc(slices.Clone(destinations), func(d string) bool { return !isRetry(d) })
			return errors.Join(failed, l.bindEach(ctx, on, in.queue, retries))
		}
	}
	return err
}

// errSwitching means that destinations were not bound, because an operator is moving them.
var errSwitching = errors.New("`ladder isolate` is at work: if it was interrupted, run it again")

// isIsolated reports whether the destinations lead to the entry. It waits some seconds for an
// operator who is changing that.
func (in *intake) isIsolated(ctx context.Context, on *session.Session) (bool, error) {
	patience := 10 * time.Second
	if deadline, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(deadline)/2)
	}
	began := time.Now()
	switching, err := in.names.Switching().Exists(ctx, on, false)
	for ; switching; switching, err = in.names.Switching().Exists(ctx, on, true) {
		if time.Since(began) > patience || !elapses(ctx, 100*time.Millisecond) {
			return false, fmt.Errorf("ladder: bind queue %s: %w", in.queue, errSwitching)
		}
	}
	if err != nil {
		return false, err
	}
	isolated, err := in.names.Isolated().Exists(ctx, on, in.isolated.Load())
	in.isolated.Store(isolated)
	if isolated && in.refused.Load() {
		// The mark of a new queue is set before the broker can refuse its entry.
		if err = in.lookForEntry(ctx, on); errors.Is(err, ErrTopologyMissing) {
			return false, in.names.Isolated().Clear(ctx, on)
		}
	}
	return isolated, err
}

// bindEach is Bind on a new channel.
func (l *Ladder) bindEach(ctx context.Context, on *session.Session, queue string, destinations []string) error {
	return forEach(ctx, on, destinations, func(ch *amqp.Channel, destination string) error {
		return l.Bind(ctx, ch, queue, destination)
	})
}

// rebindEach binds destinations to one queue, and removes their bindings to another.
func (l *Ladder) rebindEach(ctx context.Context, on *session.Session, from, to string, destinations []string) error {
	return forEach(ctx, on, destinations, func(ch *amqp.Channel, destination string) error {
		if err := l.Bind(ctx, ch, to, destination); err != nil {
			return err
		}
		return l.unbind(ctx, ch, from, destination)
	})
}

// forEach calls f for each destination. The broker closes the channel if it refuses one, for
// example because of a topic permission. The next destination then gets a new channel.
func forEach(ctx context.Context, on *session.Session, destinations []string, f func(*amqp.Channel, string) error) error {
	try := func(destinations ...string) error {
		return on.Do(ctx, func(ch *amqp.Channel) error {
			for _, destination := range destinations {
				if err := f(ch, destination); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if len(destinations) > 1 && try(destinations...) == nil {
		return nil
	}
	var errs []error
	for _, destination := range destinations {
		errs = append(errs, try(destination))
	}
	return errors.Join(errs...)
}
