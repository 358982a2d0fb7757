package timer

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
)

// Statements that record the result of a publish.
const (
	deleteSentSQL = `DELETE FROM ladder.outbox USING ` + joinRowKeysSQL

	// recordUnsentSQL doubles the retry delay with each attempt, from one second to about an hour.
	// The delay has jitter, so that messages refused by a full queue are not all retried together.
	// After the last attempt, retry_at is set to -infinity, which means that the timer is
	// unsendable. Relays of older releases treat that value as due, so they still send the timer
	// after a downgrade.
	//
	// A message without an error is given back: it is due at once, and its backoff does not grow. The
	// unwritten messages of a group have the same jitter, so that they stay together.
	recordUnsentSQL = `
UPDATE ladder.outbox AS o SET error = coalesce(nullif(failed.error, ''), o.error), attempts = o.attempts - (failed.error = '' AND o.attempts > 1)::int,
    retry_at = CASE WHEN failed.error = '' THEN now() - failed.jitter * interval '1 s' WHEN o.attempts >= failed.last THEN '-infinity'
    ELSE now() + power(2, least(o.attempts - 1, 12)) * (1 - failed.jitter / 2) * interval '1 s' END
FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::int[], $6::float8[]) AS failed (d, k, id, error, last, jitter)
WHERE ` + hasRowKeySQL
)

// collectOutcomes waits for further outcomes, so that one statement can record them all. It stops
// waiting at batchSize outcomes, because their slots are enough for the next claim.
func (d *dispatcher) collectOutcomes(first outcome) []outcome {
	outcomes := []outcome{first}
	flush := time.After(outcomeFlushDelay)
	for len(outcomes) < batchSize || len(d.outcomes) > 0 {
		select {
		case next, open := <-d.outcomes:
			if !open {
				return outcomes
			}
			outcomes = append(outcomes, next)
		case <-flush:
			return outcomes
		}
	}
	return outcomes
}

// recordOutcomes writes a batch of outcomes to the database. It deletes confirmed messages from the
// outbox, and schedules another attempt for the others.
func (d *dispatcher) recordOutcomes(ctx context.Context, outcomes []outcome) {
	var groups []groupOutcome
	for _, o := range outcomes {
		groups = append(groups, o.groups...)
	}
	var sent rowKeys
	var unsent unsentColumns
	var logOnce sync.Once
	for _, group := range groups {
		jitter := rand.Float64()
		for i, c := range group.timers {
			switch err := group.errs[i]; {
			case err == nil:
				sent.add(c.Destination, c.key, c.Publishing.MessageId)
			case group.giveBack:
				unsent.add(c, "", math.MaxInt32, jitter)
			default:
				logOnce.Do(func() { d.logFailure(ctx, c, err) })
				if !ladder.SafeToRetry(err) { // only unwritten messages remain a group
					jitter = rand.Float64()
				}
				unsent.add(c, err.Error(), maxAttemptsFor(err), jitter)
			}
		}
	}
	if err := d.changeLeased(ctx, deleteSentSQL, sent); err != nil {
		d.logger.WarnContext(ctx, "timer relay: could not delete sent messages, so they may be sent again", "messages", len(sent.ids), "error", err)
	}
	if err := d.changeLeased(ctx, recordUnsentSQL, unsent.rowKeys, unsent.errors, unsent.maxAttempts, unsent.jitters); err != nil {
		d.logger.WarnContext(ctx, "timer relay: could not record unsent messages, so they wait for up to 30 s", "messages", len(unsent.ids), "error", err)
	}
	for _, o := range outcomes {
		o.recorded()
	}
}

func (d *dispatcher) logFailure(ctx context.Context, c claimedTimer, err error) {
	details := []any{"destination", c.Destination, "key", c.key, "message_id", c.Publishing.MessageId, "error", err}
	if maxAttemptsFor(err) == 1 {
		d.logger.ErrorContext(ctx, "timer relay: a timer is unsendable: see `ladder timers list --unsendable`", details...)
		return
	}
	d.logger.WarnContext(ctx, "timer relay: publishing failed, retrying", details...)
}

// unsentColumns has the arguments of recordUnsentSQL.
type unsentColumns struct {
	rowKeys
	errors      []string
	maxAttempts []int32
	jitters     []float64
}

const maxErrorBytes = 1000

func (u *unsentColumns) add(c claimedTimer, reason string, maxAttempts int32, jitter float64) {
	u.rowKeys.add(c.Destination, c.key, c.Publishing.MessageId)
	u.errors = append(u.errors, strings.ToValidUTF8(strings.ReplaceAll(reason[:min(len(reason), maxErrorBytes)], "\x00", ""), ""))
	u.maxAttempts, u.jitters = append(u.maxAttempts, maxAttempts), append(u.jitters, jitter)
}

// maxAttemptsFor returns how many attempts a message gets in total if it fails with err.
func maxAttemptsFor(err error) int32 {
	const attemptsInAnHour = 13 // with backoff, these attempts take 34 to 68 minutes
	switch {
	case !errors.Is(err, ladder.ErrMessageTooLarge) && !errors.Is(err, ladder.ErrInvalidMessage) && !errors.Is(err, ladder.ErrInvalidDestination):
		return math.MaxInt32 // outages, full queues and missing permissions are temporary
	case ladder.SafeToRetry(err):
		return 1
	}
	return attemptsInAnHour // the broker closed the connection, but perhaps not because of this message
}
