package ops

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
)

// ErrOtherConsumers means that a queue was not isolated, because one of its consumers may bind it
// again. Each message would then come twice.
var ErrOtherConsumers = errors.New("ladder: not isolated, a consumer may bind the queue directly")

// Isolate leads a queue's destinations through its [ladder.Ladder.EntryQueue]. While the queue is
// full or down, its messages then wait there and delay no others. Programs can keep running: the
// switch neither loses nor doubles a message. If it fails halfway, messages still arrive: call it
// again.
//
// Earlier versions and [ladder.Ladder.Bind] bind the queue itself, and each message would then come
// twice. Isolate returns [ErrOtherConsumers] while the queue has a consumer that may do so. It
// cannot see programs that are stopped.
//
// It takes a few seconds, and needs the management API and write permission for the queue.
func (o *Operator) Isolate(ctx context.Context, queue string) error {
	return o.switchQueue(ctx, queue, true, o.requireCurrentConsumers)
}

// IsolateByForce is like [Operator.Isolate], but accepts any consumers.
func (o *Operator) IsolateByForce(ctx context.Context, queue string) error {
	return o.switchQueue(ctx, queue, true, nil)
}

// UndoIsolation binds a queue's destinations to the queue itself. Call it before a program of an
// earlier version consumes an isolated queue. The entry queue stays, for retries and the messages
// that wait in it. Otherwise it is like [Operator.IsolateByForce].
func (o *Operator) UndoIsolation(ctx context.Context, queue string) error {
	return o.switchQueue(ctx, queue, false, nil)
}

func (o *Operator) switchQueue(
	ctx context.Context, queue string, isolate bool, check func(context.Context, *session.Session, string) error,
) error {
	switch {
	case o.ladder.EntryQueue(queue) == "":
		return fmt.Errorf("%w: %s has no entry queues: they need quorum queues, the format %q and a name of up to 128 bytes",
			ladder.ErrInvalidConfig, o.ladder, ladder.FormatLadder)
	case queue == "" || len(queue) > 255 || strings.HasPrefix(queue, o.ladder.String()+"."):
		return fmt.Errorf("%w: queue name %q: must have 1 to 255 bytes, and not be one of the ladder's", ladder.ErrInvalidConfig, queue)
	case o.management == nil:
		return fmt.Errorf("%w: the management URL is missing: AMQP does not show bindings", ladder.ErrInvalidConfig)
	}
	if err := o.requireSameBroker(ctx); err != nil {
		return err
	}
	if _, err := o.management.Exchange(ctx, o.vhost, o.ladder.DeliveryExchange()); err != nil {
		return missingObject("exchange", o.ladder.DeliveryExchange(), err)
	}
	if _, err := o.management.Queue(ctx, o.vhost, queue); err != nil {
		return missingObject("queue", queue, err)
	}
	return o.connected(ctx, func(s *session.Session) error {
		if check != nil {
			if err := check(ctx, s, queue); err != nil {
				return err
			}
		}
		return (&switchover{Operator: o, on: s, queue: queue, names: entry.Of(o.ladder.String(), queue), isolate: isolate}).run(ctx)
	})
}

func missingObject(kind, name string, err error) error {
	if errors.Is(err, management.ErrNotFound) {
		return fmt.Errorf("%w: %s %q does not exist", ladder.ErrTopologyMissing, kind, name)
	}
	return err
}

// requireCurrentConsumers returns an error unless all consumers of a queue respect its marks. The
// management API lists consumers late, so it waits until AMQP counts as many.
func (o *Operator) requireCurrentConsumers(ctx context.Context, s *session.Session, queue string) error {
	for began := time.Now(); ; {
		var counted amqp.Queue
		if err := s.Do(ctx, func(ch *amqp.Channel) (err error) {
			counted, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
			return err
		}); err != nil {
			return during(ctx, "count the consumers of queue "+queue, session.Explain(err))
		}
		listed, err := o.management.Queue(ctx, o.vhost, queue)
		if err != nil {
			return err
		}
		var others []string
		for _, c := range listed.Subscribers {
			if c.Tag != entry.ConsumerTag {
				others = append(others, strings.TrimSpace(fmt.Sprintf("%q %s", c.Tag, c.Connection())))
			}
		}
		complete, late := len(listed.Subscribers) == counted.Consumers, time.Since(began) > statisticsAge
		switch {
		case len(others) > 0 && (complete || late):
			return fmt.Errorf("%w: queue %q has consumers of an earlier version, of another library, or without permission for the entry queue: %s",
				ErrOtherConsumers, queue, some(others))
		case complete || late && len(listed.Subscribers) > counted.Consumers:
			return nil
		case late:
			return fmt.Errorf("%w: the management API shows %d of the %d consumers of queue %q",
				ErrOtherConsumers, len(listed.Subscribers), counted.Consumers, queue)
		}
		if err := pause(ctx, time.Second/2); err != nil {
			return err
		}
	}
}
