package ladder

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/table"
)

// declare declares the missing queues, binds the consumer's queue, and returns its properties.
func (c *Consumer) declare(ctx context.Context, on *session.Session) (declare.QueueInfo, error) {
	// Start the journal's recorder only after the consumer has connected. If the broker limits
	// connections, the recorder could otherwise take one that the consumer needs.
	if c.ladder.config.Journal && c.holds.recorder.Load() == nil {
		c.worker.recorder = c.ladder.newJournalRecorder(c.config) //nolint:contextcheck // other consumers share its writer
		c.holds.recorder.Store(c.worker.recorder)
	}
	info, err := c.examine(ctx, on)
	if err == nil {
		err = c.setUpRoutes(ctx, on, info)
	}
	if err != nil {
		return info, err
	}
	c.expectsQueue.Store(!info.Temporary)
	c.holds.queueArguments.Store(&info.Arguments)
	c.worker.queueIsClassic.Store(info.Classic)
	c.worker.checkDeadLetterKeys(info)
	return info, nil
}

// examine returns the properties of the consumer's queue. It declares a missing queue, unless the
// consumer is passive or the queue belongs to another program.
func (c *Consumer) examine(ctx context.Context, on *session.Session) (info declare.QueueInfo, err error) {
	if !c.config.Passive {
		mayCreate := !c.examiner.IsForeign() && !c.expectsQueue.Load() // creating it would hide a loss
		info, err = c.examiner.Examine(ctx, on, mayCreate)
		if errors.Is(err, declare.ErrQueueGone) && !c.examiner.IsForeign() && c.expectsQueue.Swap(false) {
			on.Log(ctx, slog.LevelError, "ladder: queue is gone with its messages, and is declared again; you must restore its bindings "+
				"to your own exchanges, except those in ConsumerConfig.Bindings; "+lossCauses, "queue", c.config.Queue)
			on.KnownBindings(c.ladder.prefix).Clear()
			return c.examine(ctx, on)
		}
	}
	if err == nil && info.Arguments == nil {
		info.Classic, err = c.checkType(ctx, on)
	}
	return info, err
}

// setUpRoutes binds the consumer's queue. It also declares the failed queue and the entry queue.
// The entry queue buffers messages in front of the consumer's queue. If the consumer's queue is
// temporary, the other two are usually declared only when a message first needs them.
func (c *Consumer) setUpRoutes(ctx context.Context, on *session.Session, info declare.QueueInfo) error {
	needsFailedQueue := !info.Temporary || c.mayDeadLetterToFailed(info)
	if needsFailedQueue && !c.config.Passive {
		if err := on.SetUp(ctx, c.worker.failedQueue); err != nil {
			return err
		}
	}
	return c.binder.Start(ctx, on, binder.StartOptions{
		Queue:       info,
		LadderSetup: c.worker.publisher.builder.ladderSetup,
		WasReady:    c.subscriber.WasReady(),
	})
}

// mayDeadLetterToFailed reports whether the broker might dead-letter messages to the failed queue,
// which must then exist from the start. AMQP does not show dead-letter policies, so we assume such
// a policy if the failed queue's name suggests that the queue is shared.
func (c *Consumer) mayDeadLetterToFailed(info declare.QueueInfo) bool {
	shared := !c.hints.UsualFailedQueue && !strings.Contains(c.config.FailedQueue, c.config.Queue)
	return shared || info.Arguments == nil || info.Arguments["x-dead-letter-routing-key"] == c.config.FailedQueue
}

// checkType reports whether the queue is classic. It returns an error only for a stream, because
// RabbitMQ closes the connection when a message is requeued to a stream. Other problems with the
// queue surface in later calls to the broker.
func (c *Consumer) checkType(ctx context.Context, on *session.Session) (classic bool, err error) {
	stream, classic := declare.TypeOf(ctx, on, c.config.Queue)
	if stream {
		err = fmt.Errorf("%w: queue %s is a stream, which cannot requeue messages: use a classic or quorum queue", ErrInvalidConfig, c.config.Queue)
	}
	return classic, err
}

// maxArgumentsBytes keeps the arguments of a queue or a binding within the smallest possible
// frame_max, 4 KiB.
const maxArgumentsBytes = 3 << 10

// queueArguments validates the given arguments, and returns a copy with the defaults added.
func queueArguments(defaultType QueueType, given map[string]any) (amqp.Table, error) {
	arguments, err := copyArguments("QueueArguments", given)
	if err != nil {
		return nil, err
	}
	arguments = declare.WithQueueDefaults(string(defaultType), arguments)
	if t := arguments["x-queue-type"]; t != string(Classic) && t != string(Quorum) {
		return nil, invalidConfig("QueueArguments", `"x-queue-type"`, "is %v: must be %q or %q", t, Quorum, Classic)
	}
	if err := checkArgumentsSize("QueueArguments", arguments); err != nil {
		return nil, err
	}
	return arguments, nil
}

// copyArguments returns a deep copy of a field's arguments, or an error if AMQP can't carry them.
func copyArguments(field string, given map[string]any) (amqp.Table, error) {
	arguments := make(amqp.Table, len(given))
	var copier table.Copier
	for key, value := range given {
		copied, err := copier.Entry(key, value)
		if err != nil {
			return nil, invalidConfig(field, quote(key), "%w", err)
		}
		arguments[key] = copied
	}
	return arguments, nil
}

func checkArgumentsSize(field string, arguments amqp.Table) error {
	if size := table.Size(arguments); size > maxArgumentsBytes {
		return invalidConfig(field, fmt.Sprintf("of %d bytes", size), "must have at most %d", maxArgumentsBytes)
	}
	return nil
}
