package ops

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/reader"
)

// This file says what each operation does with a message that a rescheduler has read.

// A passMode is the operation that a rescheduler performs.
type passMode int

const (
	moving     passMode = iota // Move sends each message to another ladder
	realigning                 // Realign sends each message through its own ladder again
	scanning                   // ScanDelayed does the same, and shows the message to its caller
	stopping                   // StopDelayed scans, and sends chosen messages to the stopped queue
)

// staysInLadder reports whether copies go to the ladder that the pass is reading.
func (mode passMode) staysInLadder() bool { return mode != moving }

// isScan reports whether the caller expects to see each message of the levels. If a scan may miss
// messages, it must fail or say so.
func (mode passMode) isScan() bool { return mode == scanning || mode == stopping }

// republishBatch publishes a copy of each message. In every mode, an original is acknowledged only
// after the broker has confirmed its copy. All other originals stay unacknowledged, until
// republishQueue puts them back. A failure ends the pass.
func (r *rescheduler) republishBatch(ctx context.Context, cursor *reader.Cursor, level int, batch []amqp.Delivery) (failure error) {
	var messages []*waitingMessage
	var outgoing []wire.Republished
	for _, raw := range batch {
		if !cursor.Admit(&raw) {
			continue
		}
		m, err := r.prepare(&raw, level, cursor.Mark)
		switch {
		case errors.Is(err, errAboutToExpire):
			r.result.Kept++
		case err != nil:
			r.result.addError(fmt.Errorf("%s: %w", wire.DescribeMessage(raw.MessageId), err))
		default:
			messages = append(messages, m)
			outgoing = append(outgoing, m.Republished)
		}
	}

	r.limiter.Spend(len(outgoing))
	outcomes := broker.Internals.Republish(ctx, r.publisher, cursor.Session, outgoing)
	for i, err := range outcomes {
		sent := &outgoing[i]
		rejected := errors.Is(err, ladder.ErrNacked) || errors.Is(err, ladder.ErrUnroutable)
		switch {
		case err == nil:
			cursor.Remove(sent.Delivery) // the original is acknowledged at the end of its window
			if r.mode.staysInLadder() && sent.SentTo == cursor.Queue {
				cursor.Copies++
			}
			messages[i].LostUserID = sent.LostUserID
			r.count(messages[i])
		case errors.Is(err, wire.ErrUserID) && r.mode.isScan():
			failure = describeUnsent(sent, err)
		case rejected && sent.Target == wire.ToStopped:
			failure = fmt.Errorf("queue %s is full, down or deleted: %w", r.to.client.Ladder.StoppedQueue(), err)
		case isMessageError(err):
			r.result.addError(describeUnsent(sent, err))
		default:
			failure = err // the next batch would fail too
		}
	}
	return failure
}

// prepare returns the copy to publish, or an error that says why the original must stay.
func (r *rescheduler) prepare(raw *amqp.Delivery, level int, mark string) (*waitingMessage, error) {
	m, err := r.parse(raw, level)
	if err != nil {
		return nil, err
	}
	switch r.mode {
	case moving:
		err = r.prepareToMove(m)
	case realigning:
		err = r.prepareToRealign(m, mark)
	case scanning, stopping:
		err = r.prepareToScan(m, mark)
	}
	return m, err
}

// prepareToMove addresses a message to the other ladder, even if it has no valid due time.
func (r *rescheduler) prepareToMove(m *waitingMessage) error {
	destination, err := resolveDestination(r.targetRoutes, m.Destination, m.parsed)
	if err != nil {
		return err
	}
	m.Destination = destination
	return r.setDueTime(m)
}

func (r *rescheduler) prepareToRealign(m *waitingMessage, mark string) error {
	if err := r.setDueTime(m); err != nil {
		return err
	}
	return m.keepInLadder(mark)
}

// prepareToScan shows a message to the caller, unless the caller has seen its original. Only the
// caller of a stop can choose a message, which is then stopped even if it has no valid due time.
func (r *rescheduler) prepareToScan(m *waitingMessage, mark string) error {
	if err := r.setDueTime(m); err != nil {
		return err
	}
	if r.isOwnCopy(m) {
		return m.keepInLadder(mark)
	}
	shown := r.from.newDelayed(r.scan.routes, m.Destination, m.parsed)
	if !m.hasDueTime {
		shown.NotBefore = time.Time{}
	}
	if !r.scan.choose(shown) {
		return m.keepInLadder(mark)
	}
	m.Target = wire.ToStopped
	m.shown = &shown
	return nil
}

// keepInLadder marks a copy that returns to the levels, where the pass may read it again. It
// refuses a message without a valid due time, because the copy could be later than the original.
func (m *waitingMessage) keepInLadder(mark string) error {
	if !m.hasDueTime {
		return errInvalidNotBefore
	}
	m.Delivery.Headers[wire.HeaderPass] = mark
	return nil
}

// isOwnCopy reports whether this pass has published the message that it has now read.
func (r *rescheduler) isOwnCopy(m *waitingMessage) bool {
	return r.mode.staysInLadder() && strings.HasPrefix(m.earlierMark, r.pass)
}

// count adds a message to the result, once the broker has confirmed its copy.
func (r *rescheduler) count(m *waitingMessage) {
	switch {
	case r.isOwnCopy(m): // its original has been counted
	case m.Target == wire.ToStopped:
		r.result.addDone(&m.Republished)
		r.from.recordStop(m.shown)
	case r.mode == stopping: // the caller did not choose the message
		r.result.Kept++
		r.result.countLostUserID(&m.Republished)
	default:
		r.result.addDone(&m.Republished)
	}
}
