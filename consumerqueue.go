package ladder

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/table"
)

// This file declares, examines and binds a consumer's queue.

// declare declares the queues that are missing, and binds the consumer's. It returns what is known
// about that queue.
func (c *Consumer) declare(ctx context.Context, on *session.Session) (declare.Facts, error) {
	// Under a limit on connections, the journal must not come before the consumer.
	if c.ladder.config.Journal && c.recorder.Load() == nil {
		c.worker.recorder = c.ladder.newJournalRecorder(c.config) //nolint:contextcheck // other consumers share its writer
		c.recorder.Store(c.worker.recorder)
	}
	facts, err := c.examine(ctx, on)
	switch {
	case err != nil:
	case c.config.Passive:
		err = c.binder.Find(ctx, on)
	default:
		err = c.setUpRoutes(ctx, on, facts)
	}
	if err != nil {
		return facts, err
	}
	c.worker.isClassic.Store(facts.Classic)
	c.worker.checkDeadLetterKeys(facts)
	if len(c.config.Destinations) > 0 {
		c.binder.WarnIfExposed(facts)
	}
	return facts, nil
}

// examine returns what is known about the consumer's queue, and declares that if it may.
func (c *Consumer) examine(ctx context.Context, on *session.Session) (facts declare.Facts, err error) {
	if !c.config.Passive {
		c.binder.ForgetRefusal()
		if !c.examiner.IsForeign() {
			err = c.binder.Prepare(ctx, on, c.config.QueueArguments)
		}
		if err == nil {
			facts, err = c.examiner.Examine(ctx, on)
		}
	}
	if err == nil && facts.Arguments == nil {
		facts.Classic, err = c.checkType(ctx, on)
	}
	return facts, err
}

// setUpRoutes declares what the consumer's queue needs around it, and binds that queue.
func (c *Consumer) setUpRoutes(ctx context.Context, on *session.Session, facts declare.Facts) error {
	err := c.binder.Defer(ctx, on, facts.Temporary)
	if err == nil && (!facts.Temporary || c.mayDeadLetterToFailed(facts)) {
		err = on.SetUp(ctx, c.worker.failedQueue) // otherwise the first failure does that
	}
	if err != nil {
		return err
	}
	return c.bind(ctx, on)
}

// bind binds the consumer's queue, and declares the ladder again if that is missing.
func (c *Consumer) bind(ctx context.Context, on *session.Session) error {
	began := time.Now()
	err := c.binder.Bind(ctx, on, c.config.Destinations)
	if errors.Is(err, ErrTopologyMissing) {
		if err = on.SetUpAgain(ctx, ladderSetup{ladder: c.ladder}, began, err); err == nil {
			err = c.binder.Bind(ctx, on, c.config.Destinations)
		}
	}
	if c.subscriber.WasReady() && session.Refused(err) || errors.Is(err, binder.ErrSwitching) {
		c.binder.NoteBinding(err)
		return nil // better to consume without some bindings than not at all
	}
	if err == nil {
		c.binder.NoteBinding(nil)
	}
	return err
}

// mayDeadLetterToFailed reports whether the broker may send messages to the failed queue by itself.
// It would drop them if that queue were missing. AMQP shows no policies, but those usually name a
// failed queue that many queues share.
func (c *Consumer) mayDeadLetterToFailed(facts declare.Facts) bool {
	shared := !c.program.UsualFailedQueue && !strings.Contains(c.config.FailedQueue, c.config.Queue)
	return shared || facts.Arguments == nil || facts.Arguments["x-dead-letter-routing-key"] == c.config.FailedQueue
}

// checkType returns an error if the queue is a stream: RabbitMQ closes the connection when a message
// is requeued to a stream. If something else is wrong with the queue, the next call says so.
func (c *Consumer) checkType(ctx context.Context, on *session.Session) (classic bool, err error) {
	stream, classic := declare.TypeOf(ctx, on, c.config.Queue)
	if stream {
		err = fmt.Errorf("%w: queue %s is a stream, which cannot requeue messages: use a classic or quorum queue", ErrInvalidConfig, c.config.Queue)
	}
	return classic, err
}

// keepBound binds the queue again from time to time, until ctx ends.
func (c *Consumer) keepBound(ctx context.Context, on *session.Session) {
	c.binder.KeepBound(ctx, on, c.config.Destinations, c.setupTimeout)
}

// respectsIsolation reports whether the consumer leaves an isolated queue's destinations to its entry.
func (c *Consumer) respectsIsolation() bool {
	return c.binder.HasEntry() || c.binder.IsDeferred() || c.config.Passive && c.ladder.hasEntryQueues()
}

// maxArgumentsBytes limits the size of a queue's arguments in bytes. They must fit into a frame, and the
// smallest frame_max that a broker can have is 4 KiB.
const maxArgumentsBytes = 3 << 10

// queueArguments returns a copy of a queue's arguments with the defaults.
func queueArguments(defaultType QueueType, given map[string]any) (amqp.Table, error) {
	arguments := make(amqp.Table, len(given))
	var copier table.Copier
	for key, value := range given {
		copied, err := copier.Entry(key, value)
		if err != nil {
			return nil, invalidConfig("QueueArguments", quote(key), "%w", err)
		}
		arguments[key] = copied
	}
	arguments = declare.ConsumerArguments(string(defaultType), arguments)
	if t := arguments["x-queue-type"]; t != string(Classic) && t != string(Quorum) {
		return nil, invalidConfig("QueueArguments", `"x-queue-type"`, "is %v: must be %q or %q", t, Quorum, Classic)
	}
	if size := table.Size(arguments); size > maxArgumentsBytes {
		return nil, invalidConfig("QueueArguments", fmt.Sprintf("of %d bytes", size), "must have at most %d", maxArgumentsBytes)
	}
	return arguments, nil
}
