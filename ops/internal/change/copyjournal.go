package change

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

const maxUnconfirmedBatches = 500

// A JournalCopy copies batches of records from one journal stream to another. It skips batches that
// the target already has: readers ignore duplicates, but duplicates use up the stream's retention.
type JournalCopy struct {
	// Copied is the number of batches that the target stream has confirmed.
	Copied int

	to    *broker.Client
	seed  maphash.Seed
	known map[uint64]struct{} // the hashes of the target's batches

	sess         *session.Session
	writeTimeout time.Duration
	returned     <-chan amqp.Return
	pending      []*amqp.DeferredConfirmation
}

// NewJournalCopy reads the target's existing batches. The error can be [broker.ErrNoStream].
func NewJournalCopy(ctx context.Context, to *broker.Client) (*JournalCopy, error) {
	c := &JournalCopy{
		to:           to,
		seed:         maphash.MakeSeed(),
		known:        map[uint64]struct{}{},
		writeTimeout: cmp.Or(deadline.Limit(ctx), to.Session.SetupTimeout),
	}
	return c, eachBatch(ctx, to, func(body []byte) error {
		c.addIfNew(body)
		return nil
	})
}

func eachBatch(ctx context.Context, client *broker.Client, f func(body []byte) error) error {
	return client.ReadJournal(ctx, func(r *journal.Reader) error {
		span, err := r.Span(ctx, time.Time{})
		if err != nil {
			return err
		}
		return r.Read(ctx, span, func(_ int64, body []byte) error { return f(body) })
	})
}

func (c *JournalCopy) addIfNew(body []byte) bool {
	before := len(c.known)
	c.known[maphash.Bytes(c.seed, body)] = struct{}{}
	return len(c.known) > before
}

var errNotWritten = errors.New("the batch was not written")

// From copies the batches of another journal in order. The error can be [broker.ErrNoStream].
func (c *JournalCopy) From(ctx context.Context, from *broker.Client) error {
	return c.to.WithSession(ctx, func(sess *session.Session) error {
		stop := context.AfterFunc(ctx, func() { sess.Drop(ctx.Err()) }) // ends a write that is stuck
		defer stop()
		c.sess = sess
		c.returned = sess.Channel.NotifyReturn(make(chan amqp.Return, maxUnconfirmedBatches))
		if err := c.withWriteTimeout(func() error { return sess.Channel.Confirm(false) }); err != nil {
			return err
		}
		// Write errors bypass eachBatch, which would report them as errors of the source stream.
		var writeErr error
		err := eachBatch(ctx, from, func(body []byte) error {
			if !c.addIfNew(body) {
				return nil
			}
			if writeErr = c.withWriteTimeout(func() error { return c.publish(body) }); writeErr != nil {
				return errNotWritten
			}
			return nil
		})
		if err != nil {
			return cmp.Or(writeErr, err)
		}
		return c.withWriteTimeout(c.awaitConfirms)
	})
}

func (c *JournalCopy) withWriteTimeout(f func() error) error {
	limit := time.AfterFunc(c.writeTimeout, func() { c.sess.Drop(context.DeadlineExceeded) })
	err := f()
	switch inTime := limit.Stop(); {
	case !inTime:
		err = fmt.Errorf("no confirm within %v: the stream may lack a majority of its replicas, or the broker has an alarm", c.writeTimeout)
	case err == nil:
		return nil
	case c.sess.Channel.IsClosed():
		err = cmp.Or(session.Explain(c.sess.Err()), err)
	}
	return fmt.Errorf("ladder: write to %s: %w", c.to.Ladder.JournalStream(), err)
}

func (c *JournalCopy) publish(body []byte) error {
	confirm, err := c.sess.Channel.PublishWithDeferredConfirm(c.to.Ladder.JournalStream(), "", true, false,
		amqp.Publishing{ContentType: journal.ContentType, DeliveryMode: amqp.Persistent, Body: body})
	if err != nil {
		return err
	}
	if c.pending = append(c.pending, confirm); len(c.pending) < maxUnconfirmedBatches {
		return nil
	}
	return c.awaitConfirms()
}

func (c *JournalCopy) awaitConfirms() error {
	for _, confirm := range c.pending {
		if !confirm.Wait() {
			return errors.New("the stream has rejected a batch")
		}
	}
	if len(c.returned) > 0 {
		return fmt.Errorf("%w: the stream, or the binding from its exchange", session.ErrMissing)
	}
	c.Copied += len(c.pending)
	c.pending = c.pending[:0]
	return nil
}
