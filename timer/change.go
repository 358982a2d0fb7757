package timer

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// A Verdict is the result of [Timers.Cancel] or [Timers.Move]. Every verdict has a nil error.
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

// cancelSQL deletes the timers with a key, except irreplaceable messages that are not the newest.
var cancelSQL = `
WITH gone AS (DELETE FROM ladder.timers WHERE destination = $1 AND key = $2 RETURNING true),
dropped AS (
    DELETE FROM ladder.outbox AS o WHERE destination = $1 AND key = $2 AND ` + isDeletableSQL + ` AND CASE WHEN ` + isIrreplaceableSQL("o") + `
        THEN NOT EXISTS (SELECT FROM gone) AND due = (SELECT max(due) FROM ladder.outbox WHERE destination = $1 AND key = $2)
        ELSE true END
    RETURNING attempts
)` + countCancelledSQL

// countUncancelledSQL is countOutboxSQL without the older messages that cancelSQL leaves on purpose.
var countUncancelledSQL = countOutboxSQL + ` AND NOT (` + isDeletableSQL + ` AND ` + isIrreplaceableSQL("outbox") + `)`

const (
	// countCancelledSQL is the end of a statement that deletes waiting timers in the CTE "gone" and
	// unsendable timers in the CTE "dropped". The SELECT returns the two counts of [Changes]. It
	// reads "gone" first, so that rows of ladder.timers are locked before rows of ladder.outbox.
	countCancelledSQL = `
SELECT (SELECT count(*) FROM gone) + (SELECT count(*) FROM dropped WHERE attempts <= 1), (SELECT count(*) FROM dropped WHERE attempts > 1)`

	countOutboxSQL = `SELECT count(*) FROM ladder.outbox WHERE destination = $1 AND key = $2`
)

// moveSQL sets a due time to $3. It selects the number of moved timers, and the deadline that has
// prevented the move, or NULL. The check is not in the WHERE clause, which would skip a row without
// waiting for a transaction that is changing its deadline.
var moveSQL = `
WITH updated AS (
    UPDATE ladder.timers SET due = CASE WHEN ` + newlyMissesDeadlineSQL("$3::timestamptz") + ` THEN due ELSE $3::timestamptz END
    WHERE destination = $1 AND key = $2 RETURNING due = $3::timestamptz AS is_moved, ` + deadlineSQL + `
)
SELECT count(*) FILTER (WHERE is_moved), min(stored_deadline) FILTER (WHERE NOT is_moved) FROM updated`

// Cancel deletes a timer. If db is a transaction, the deletion takes effect on commit. The verdict
// is [Cancelled], [TooLate] or [Absent].
//
// If several outbox messages have the key, Cancel takes only the newest, and a second call does not
// reach the older ones that still wait. [Timers.CancelAll] takes them all. To cancel one particular
// message, pass its key followed by "@" and its MessageID.
//
// Cancel does not end a schedule from [Timers.Repeat]: the verdict is [Absent], and the runs go on.
// Use [Timers.EndRepeat] for a schedule.
//
// After [TooLate] or [Absent], the message may still be on its way to the handler. So a handler
// should check whether the timer's reason still holds, for example whether the order is still
// unpaid.
//
// Cancel also deletes an unsendable timer, which is a timer that relays have given up on. The
// verdict is then [TooLate] if an earlier attempt may have delivered the message.
func (t *Timers) Cancel(ctx context.Context, db DB, destination, key string) (Verdict, error) {
	if err := checkSelection(destination, key); err != nil {
		return "", err
	}
	changes, err := t.store.Delete(ctx, db, destination, key)
	if timerKey, id, hasID := cutMessageID(key); hasID && err == nil && changes == (Changes{}) {
		changes, err = t.store.DeleteMessage(ctx, db, destination, timerKey, id)
	}
	switch {
	case err != nil:
		return "", err
	// Check TooLate first. Even if a waiting timer was deleted, a relay may be sending an older
	// timer with the same key.
	case changes.TooLate > 0:
		return TooLate, nil
	case changes.Changed > 0:
		return Cancelled, nil
	}
	return Absent, nil
}

// Move changes when a timer is due, by the database's clock. The message stays the same. The
// verdict is [Moved], [TooLate] or [Absent]. An unsendable timer is not moved, and gets [TooLate].
//
// The timer's Deadline does not move. If the timer is due before its deadline, and the new time is
// not, the timer stays as it is, and the error wraps [ladder.ErrInvalidMessage]. A transaction
// remains usable after that error. To change both times, call [Timers.Schedule] again.
//
// A late timer is still waiting, so Move succeeds. If a time limit must not be extended once it has
// passed, also check the time in your own tables.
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
	return p.changeByKey(ctx, db, countUncancelledSQL, destination, key, func() (c Changes, err error) {
		err = p.queryRow(ctx, db, cancelSQL, destination, key).Scan(&c.Changed, &c.TooLate)
		return c, err
	})
}

func (p postgres) SetDue(ctx context.Context, db DB, destination, key string, due time.Time) (Changes, error) {
	return p.changeByKey(ctx, db, countOutboxSQL, destination, key, func() (c Changes, err error) {
		var missedDeadline *string
		err = p.queryRow(ctx, db, moveSQL, destination, key, due).Scan(&c.Changed, &missedDeadline)
		if missedDeadline != nil {
			return Changes{}, storage.MissedDeadlineError(key, *missedDeadline)
		}
		return c, err
	})
}

// changeByKey calls change, which runs one statement, and then counts the timers that are being
// sent, as addTooLate does.
//
// The statement can wait for a transaction that renames an undelayed message and stores a newer
// timer. It then finds neither of them, so it is repeated if a timer with the key is waiting. The
// limit is for a key that is taken again and again.
func (p postgres) changeByKey(ctx context.Context, db DB, countOutbox, destination, key string, change func() (Changes, error)) (c Changes, err error) {
	const maxTries = 5
	check := onPrimarySQL + `SELECT (` + countOutbox + `), $3::bool AND EXISTS (SELECT FROM ladder.timers WHERE destination = $1 AND key = $2)`
	for range maxTries {
		if c, err = change(); err != nil {
			return Changes{}, err
		}
		foundNone := c == Changes{}
		var inOutbox int
		var wasMissed bool
		err = p.queryRow(ctx, db, check, destination, key, foundNone).Scan(&inOutbox, &wasMissed)
		c.TooLate += inOutbox
		if err != nil || !wasMissed {
			break
		}
	}
	return c, err
}

// Statements for the message with the key $2 and the id $3.
const (
	isMessageSQL     = `destination = $1 AND key = $2 AND message_id::text = $3`
	cancelMessageSQL = `
WITH gone AS (DELETE FROM ladder.timers WHERE ` + isMessageSQL + ` RETURNING true),
dropped AS (DELETE FROM ladder.outbox WHERE ` + isMessageSQL + ` AND ` + isDeletableSQL + ` RETURNING attempts)` + countCancelledSQL
	countMessageSQL = `SELECT count(*) FROM ladder.outbox WHERE ` + isMessageSQL
)

func (p postgres) DeleteMessage(ctx context.Context, db DB, destination, key, id string) (Changes, error) {
	return p.execCancel(ctx, db, cancelMessageSQL, countMessageSQL, destination, key, id)
}

// execCancel runs a statement that selects the two counts of [Changes]. Then execCancel counts the
// timers that are being sent, with the query countOutbox, and adds them to TooLate.
func (p postgres) execCancel(ctx context.Context, db DB, statement, countOutbox string, args ...any) (Changes, error) {
	var c Changes
	if err := p.queryRow(ctx, db, statement, args...).Scan(&c.Changed, &c.TooLate); err != nil {
		return Changes{}, err
	}
	return p.addTooLate(ctx, db, c, countOutbox, args...)
}

// onPrimarySQL keeps Pgpool-II from sending a query to a standby. It must begin the statement.
const onPrimarySQL = `/*NO LOAD BALANCE*/ `

// addTooLate counts the timers in the outbox table, where relays keep them while sending, and adds
// them to c.TooLate. The count needs its own statement, because only a new snapshot shows a timer
// that a relay has just claimed. A standby may not have that timer in its outbox table yet.
func (p postgres) addTooLate(ctx context.Context, db DB, c Changes, statement string, args ...any) (Changes, error) {
	var inOutbox int
	err := p.queryRow(ctx, db, onPrimarySQL+statement, args...).Scan(&inOutbox)
	c.TooLate += inOutbox
	return c, err
}

// Changes is the result of [Timers.CancelAll] and [Timers.MoveAll].
type Changes struct {
	// Changed counts the timers that were cancelled or moved.
	Changed int `json:"changed"`
	// TooLate counts the timers that are being sent, and may have been delivered already. It leaves
	// out timers that a relay has finished sending.
	TooLate int `json:"too_late"`
}

// highestCharacterSQL is the character that sorts last in the "C" collation of keys. Its bytes
// depend on the database's encoding, which is UTF-8, one of the EUC family, or has single bytes.
const highestCharacterSQL = `convert_from(decode(CASE
    WHEN getdatabaseencoding() = 'UTF8' THEN 'f48fbfbf'
    WHEN starts_with(getdatabaseencoding(), 'EUC') THEN 'fefe'
    ELSE 'ff' END, 'hex'), getdatabaseencoding())`

var (
	// keyHasPrefixSQL is true if a row's key has the prefix $2. The index scan ends at the last key
	// that could have this prefix. Looking up an existing key as the bound is no alternative,
	// because that lookup would read all the dead rows that a long transaction keeps.
	keyHasPrefixSQL = `starts_with(key, $2::text) AND key BETWEEN $2::text
    AND (SELECT $2::text || repeat(` + highestCharacterSQL + `, ` + strconv.Itoa(maxKeyBytes) + `))`

	// hasPrefixSQL is true if a row has the destination $1 and a key with the prefix $2.
	hasPrefixSQL = `destination = $1::text AND ` + keyHasPrefixSQL
)

// DELETE and UPDATE lock rows in any order, which can deadlock. So lockPrefixSQL first locks the
// rows in key order, and the DELETE or UPDATE then selects them by prefix again. Passing on a list
// of the locked rows is no alternative: a list of ctids would miss rows that were updated
// concurrently, and an array of keys would be searched once for each such row.
var (
	lockPrefixSQL = `(SELECT key, due, headers FROM ladder.timers WHERE ` + hasPrefixSQL + ` ORDER BY key FOR UPDATE) AS locked`

	cancelAllSQL = `
WITH gone AS (DELETE FROM ladder.timers WHERE (SELECT count(*) FROM ` + lockPrefixSQL + `) > 0 AND ` + hasPrefixSQL + ` RETURNING true),
dropped AS (DELETE FROM ladder.outbox WHERE ` + lockOutboxPrefixSQL(isDeletableSQL) + ` RETURNING attempts)` + countCancelledSQL

	// shiftedDueSQL is a due time plus $3 microseconds, but not before the year 2000.
	shiftedDueSQL = `greatest(` + clampSQL("due") + ` + $3::bigint * interval '1 microsecond', '2000-01-01Z')`

	// moveAllSQL shifts the due times, unless the longest resulting delay would exceed $4, or a
	// timer would newly miss its deadline. The statement also selects that delay, and the key and
	// deadline of the first such timer. $4 and the delay are in microseconds. A timer that is due
	// at 'infinity' does not move.
	moveAllSQL = `
WITH checked AS (
    SELECT ` + microsUntilSQL("max(due)") + ` + $3::bigint AS delay,
        min(ARRAY[key, ` + deadlineTextSQL + `]) FILTER (WHERE ` + newlyMissesDeadlineSQL(shiftedDueSQL) + `) AS missed
    FROM ` + lockPrefixSQL + ` WHERE due <> 'infinity'
), moved AS (
    UPDATE ladder.timers SET due = ` + shiftedDueSQL + `
    WHERE (SELECT delay <= $4::bigint AND missed IS NULL FROM checked) AND due <> 'infinity' AND ` + hasPrefixSQL + ` RETURNING true
)
SELECT (SELECT count(*) FROM moved), coalesce(delay, 0), missed[1], missed[2] FROM checked`

	countOutboxPrefixSQL = `SELECT count(*) FROM ladder.outbox WHERE ` + hasPrefixSQL
	countSQL             = `SELECT (SELECT count(*) FROM ladder.timers WHERE ` + hasPrefixSQL + `) + (` + countOutboxPrefixSQL + `)`
)

// CancelAll is [Timers.Cancel] for all timers whose keys begin with prefix. It deletes all of them
// or none. The prefix is literal text, and must end in a separator, which is any character but a
// letter or a digit: "order:4:" is valid, but "order:4" would also select "order:42". For such a
// prefix or an empty one, the error wraps [ErrInvalidKey].
//
// An unsendable timer is deleted too. It counts as TooLate if an earlier attempt may have delivered
// the message.
//
// CancelAll ends no schedules. Use [Timers.EndRepeat] to end one. [Timers.SyncSchedules] with an
// empty list ends all schedules with a prefix, whatever their destination.
func (t *Timers) CancelAll(ctx context.Context, db DB, destination, prefix string) (Changes, error) {
	if err := t.checkPrefix(ctx, db, destination, prefix); err != nil {
		return Changes{}, err
	}
	return t.store.DeletePrefix(ctx, db, destination, prefix)
}

func (p postgres) DeletePrefix(ctx context.Context, db DB, destination, prefix string) (Changes, error) {
	return p.execCancel(ctx, db, cancelAllSQL, countOutboxPrefixSQL, destination, prefix)
}

// MoveAll shifts the due time of all timers whose keys begin with prefix. A negative duration moves
// them earlier. The prefix works as in [Timers.CancelAll]. Unsendable timers stay as they are, and
// count as TooLate. A timer whose due time was set to 'infinity' by SQL stays too, and is not
// counted.
//
// If any timer's new delay would exceed Config.Horizon, no timer moves, and the error wraps
// [ladder.ErrDelayTooLong]. If [Timers.Move] would refuse any timer because of its deadline, no
// timer moves either, and the error names the first such key and wraps [ladder.ErrInvalidMessage].
//
// After an error from the database, the timers may have moved, and a retry would move them again.
// Use a transaction to avoid moving them twice.
func (t *Timers) MoveAll(ctx context.Context, db DB, destination, prefix string, by time.Duration) (Changes, error) {
	if err := t.checkPrefix(ctx, db, destination, prefix); err != nil {
		return Changes{}, err
	}
	horizon := t.config.Horizon.Microseconds()
	c, longest, err := t.store.MovePrefix(ctx, db, destination, prefix, ceilMicros(by), horizon)
	if longest > horizon {
		return Changes{}, &ladder.DelayTooLongError{Delay: fromMicros(longest), Horizon: t.config.Horizon}
	}
	return c, err
}

func (p postgres) MovePrefix(ctx context.Context, db DB, destination, prefix string, by, horizon int64) (c Changes, longest int64, err error) {
	var missedKey, missedDeadline *string
	row := p.queryRow(ctx, db, moveAllSQL, destination, prefix, by, horizon)
	if err := row.Scan(&c.Changed, &longest, &missedKey, &missedDeadline); err != nil {
		return Changes{}, 0, err
	}
	if missedKey != nil {
		return Changes{}, longest, storage.MissedDeadlineError(*missedKey, *missedDeadline)
	}
	if longest <= horizon {
		c, err = p.addTooLate(ctx, db, c, countOutboxPrefixSQL, destination, prefix)
	}
	return c, longest, err
}
