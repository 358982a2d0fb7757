package timer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

// An outcome is the result of an attempt to send a sequence of messages.
type outcome struct {
	groups   []groupOutcome
	recorded func() // stops renewing the sequence's leases, and frees its slots and bytes
}

// A groupOutcome is the part of an outcome for one group, or for a timer that is in no group.
// Groups share a sequence only for writing. Each fails, or is given back, on its own.
type groupOutcome struct {
	timers   []claimedTimer
	errs     []error // for each timer; nil if the broker has confirmed its message
	giveBack bool    // the timers with an error are given back, and do not count as failed
}

// newGroupOutcome decides whether a group is given back. The first error decides for all of the
// group's unconfirmed messages, whatever their own errors are, so that they stay together.
// unsentRows.giveBack says what then happens to their rows.
func newGroupOutcome(timers []claimedTimer, errs []error) groupOutcome {
	firstErr := cmp.Or(errs...)
	return groupOutcome{timers: timers, errs: errs, giveBack: missedItsTurn(firstErr)}
}

// missedItsTurn reports whether the broker certainly does not have a message, and the reason is
// that the relay ran out of time. That happens in two ways:
//
//   - At publishTimeout, the message still waited behind others that the broker was confirming.
//   - The relay is stopping, and has reached writeCutoff.
//
// Any other timeout is a failure, for example behind a queue that confirms nothing.
//
// The relay gives back a message that has missed its turn, or one slow destination would take all
// slots. A claim can't skip that destination instead, because a transaction's group can have
// several. The price is that a relay can read a message several times during a backlog.
func missedItsTurn(err error) bool {
	behindBacklog := errors.Is(err, inside.Of(largestLadder).ErrBacklog())
	cutOff := errors.Is(err, context.Canceled)
	outOfTime := behindBacklog || cutOff
	return outOfTime && ladder.SafeToRetry(err)
}

// startSending sends a batch in the background. After publishTimeout, the batch frees its remaining
// slots, to make room for other timers.
func (d *dispatcher) startSending(batch []claimedTimer) {
	if len(batch) == 0 {
		return
	}
	for _, c := range batch {
		d.addInFlight(c.Destination, 1)
	}
	freeSlots := releaseWithin(publishTimeout, int64(len(batch)), d.slots.Release)
	freeBytes := d.budget.take(sizeOf(batch))
	for _, sequence := range splitIntoSequences(batch) {
		size := sizeOf(sequence)
		free := func() {
			freeSlots(int64(len(sequence)))
			freeBytes(size)
		}
		d.senders.Go(func() { d.send(sequence, free) })
	}
}

// send publishes a sequence, and passes the outcome on to recordAndRenew. The rows stay leased
// until the outcome is recorded, and free is called then.
func (d *dispatcher) send(sequence []claimedTimer, free func()) {
	var rows rowKeys
	for _, c := range sequence {
		rows.addTimer(c)
	}
	stopRenewing := d.keepLeased(&rows)
	errs := d.publish(sequence)
	var groups []groupOutcome
	for start, end := range groupBounds(sequence) {
		group := newGroupOutcome(sequence[start:end], errs[start:end])
		d.report(group)
		groups = append(groups, group)
	}
	recorded := func() {
		stopRenewing()
		free()
	}
	d.outcomes <- outcome{groups: groups, recorded: recorded}
}

// report tells the observer about a group's messages, and stops counting them as in flight.
func (d *dispatcher) report(group groupOutcome) {
	for i, c := range group.timers {
		err := group.errs[i]
		if err == nil {
			d.observer.TimerSent(c.Destination, time.Since(c.At))
		} else if !group.giveBack {
			d.observer.TimerFailed(c.Destination, err)
		}
		destination := c.Destination // so that the function below does not keep the body in memory
		if errors.Is(err, ladder.ErrNacked) {
			// Keep counting the message for a while, so that a destination with a full queue stays
			// congested and the schedules of other destinations go first.
			time.AfterFunc(publishTimeout, func() { d.addInFlight(destination, -1) })
		} else {
			d.addInFlight(destination, -1)
		}
	}
}

// publish sends the timers in the given order, and returns an error or nil for each. The first nack
// is an error, so that the relay retries with its own backoff. If one of a destination's queues is
// full, each quick retry by the publisher would put a duplicate into the other queues.
//
// After publishTimeout or writeCutoff, publish writes no more. It still waits for the confirms of
// its written messages, which another attempt would duplicate. That wait ends at confirmCutoff, or
// when the broker stops confirming.
func (d *dispatcher) publish(sequence []claimedTimer) []error {
	if err := sequence[0].headersErr; err != nil {
		return []error{err} // such a timer is alone in its sequence
	}
	untilPublishTimeout, cancel := context.WithTimeout(d.untilWriteCutoff, publishTimeout)
	defer cancel()
	messages := make([]ladder.Message, len(sequence))
	for i, c := range sequence {
		messages[i] = c.Message
	}
	forRelay := inside.Of(largestLadder).ForRelay(d.untilConfirmCutoff.Done())
	err := d.publisher.PublishBatch(untilPublishTimeout, messages, toExchanges, forRelay)
	errs := slices.Repeat([]error{err}, len(sequence))
	if batch, ok := errors.AsType[*ladder.BatchError](err); ok {
		clear(errs) // the messages that are not in batch.Failed were confirmed
		for _, failed := range batch.Failed {
			errs[failed.Index] = failed.Err
		}
	}
	return errs
}
