package timer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder"
)

// A Verdict is the result of [Timers.Cancel] or [Timers.Move]. None of them is an error.
type Verdict string

const (
	// Cancelled means that the timer is deleted, and will never be sent.
	Cancelled Verdict = "cancelled"
	// Moved means that the timer will be sent at its new time.
	Moved Verdict = "moved"
	// TooLate means that the message is being sent, and may have been delivered already.
	TooLate Verdict = "too late"
	// Absent means that there is no such timer: it was sent or cancelled, or it never existed.
	Absent Verdict = "absent"
)

const (
	cancelSQL = `
WITH gone AS (DELETE FROM ladder.timers WHERE destination = $1 AND key = $2 RETURNING true),
dropped AS (DELETE FROM ladder.outbox WHERE destination = $1 AND key = $2 AND ` + isDeletableSQL + ` RETURNING attempts)` + countCancelledSQL

	// countCancelledSQL ends a statement that deletes waiting timers in the CTE "gone" and
	// unsendable timers in the CTE "dropped". It selects the two counts of [Changes]. It reads
	// "gone" first, so that rows of ladder.timers are locked before rows of ladder.outbox.
	countCancelledSQL = `
SELECT (SELECT count(*) FROM gone) + (SELECT count(*) FROM dropped WHERE attempts <= 1), (SELECT count(*) FROM dropped WHERE attempts > 1)`

	moveSQL = `
WITH moved AS (UPDATE ladder.timers SET due = $3::timestamptz WHERE destination = $1 AND key = $2 RETURNING true)
SELECT count(*), 0 FROM moved`
	countOutboxSQL = `SELECT count(*) FROM ladder.outbox WHERE destination = $1 AND key = $2`
)

// Cancel deletes a timer. In a transaction, it takes effect when the transaction commits. The
// verdict is [Cancelled], [TooLate] or [Absent].
//
// After [TooLate] or [Absent], the message may still be on its way to the handler. So a handler
// should check whether the timer's reason still holds, for example whether the order is still
// unpaid.
//
// Cancel also deletes an unsendable timer. The verdict is then [TooLate] if an earlier attempt may
// have delivered the message.
func (t *Timers) Cancel(ctx context.Context, db DB, destination, key string) (Verdict, error) {
	if err := checkSelection(destination, key); err != nil {
		return "", err
	}
	changes, err := t.store.Delete(ctx, db, destination, key)
	switch {
	case err != nil:
		return "", err
	// An old timer with this key may have been sent, even if a newer timer was deleted.
	case changes.TooLate > 0:
		return TooLate, nil
	case changes.Changed > 0:
		return Cancelled, nil
	}
	return Absent, nil
}

// Move changes when a timer is due, by the database's clock. The message stays the same. The
// verdict is [Moved], [TooLate] or [Absent]. An unsendable timer stays as it is: [TooLate].
func (t *Timers) Move(ctx context.Context, db DB, destination, key string, at time.Time) (Verdict, error) {
	if at.IsZero() {
		return "", fmt.Errorf("%w: the new time of timer %q is zero", ladder.ErrInvalidMessage, key)
	}
	if err := t.checkDue(0, at); err != nil {
		return "", err
	}
	if err := checkSelection(destination, key); err != nil {
		return "", err
	}
	changes, err := t.store.SetDue(ctx, db, destination, key, ceilTime(at))
	switch {
	case err != nil:
		return "", err
	case changes.Changed > 0:
		return Moved, nil
	case changes.TooLate > 0:
		return TooLate, nil
	}
	return Absent, nil
}

// checkSelection validates the destination and the key or prefix of the timers to change.
func checkSelection(destination, key string) error {
	if err := errors.Join(checkDestination(destination), checkKey(key)); err != nil {
		return err
	}
	if key == "" {
		return fmt.Errorf("%w: the key or prefix is empty", ErrInvalidKey)
	}
	return nil
}

func (p postgres) Delete(ctx context.Context, db DB, destination, key string) (Changes, error) {
	return p.execChange(ctx, db, cancelSQL, countOutboxSQL, destination, key)
}

func (p postgres) SetDue(ctx context.Context, db DB, destination, key string, due time.Time) (Changes, error) {
	return p.execChange(ctx, db, moveSQL, countOutboxSQL, destination, key, due)
}

// execChange runs a statement that selects the two counts of [Changes]. It then runs the query
// countOutbox to add the timers that are being sent.
func (p postgres) execChange(ctx context.Context, db DB, statement, countOutbox, destination, key string, more ...any) (Changes, error) {
	var c Changes
	if err := p.queryRow(ctx, db, statement, append([]any{destination, key}, more...)...).Scan(&c.Changed, &c.TooLate); err != nil {
		return Changes{}, err
	}
	return p.addTooLate(ctx, db, c, countOutbox, destination, key)
}

// addTooLate counts the timers in the outbox table, where relays keep them while sending, and adds
// them to c.TooLate. The count needs its own statement, because only a new snapshot shows a timer
// that a relay has just claimed.
func (p postgres) addTooLate(ctx context.Context, db DB, c Changes, statement, destination, key string) (Changes, error) {
	var inOutbox int
	err := p.queryRow(ctx, db, statement, destination, key).Scan(&inOutbox)
	c.TooLate += inOutbox
	return c, err
}
