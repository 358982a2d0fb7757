package timer

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder"
)

// A ScheduleEntry is a schedule in a list.
type ScheduleEntry struct {
	Key      string        `json:"key"`
	Cron     string        `json:"cron"`
	Zone     string        `json:"zone"`
	SkipLate time.Duration `json:"skip_late_ns"`
	Paused   bool          `json:"paused"`
	// Overdue is true if the schedule is not paused, and its run is over a minute late by the
	// database's clock.
	Overdue bool `json:"overdue"`
	// Next has the times of the next three runs. The first is in the past if that run is overdue, or
	// waits for the end of a pause.
	Next []time.Time `json:"next"`
	// Error says why this program cannot parse a Cron or Zone that a newer release has written.
	// Next then has only one time.
	Error string `json:"error,omitempty"`
}

// stoppedSQL is the condition for ListOptions.Stopped. Keys beyond the prefix also satisfy it, so
// that they fill the page and stop the index scan early.
const stoppedSQL = ` AND (paused OR next < clock_timestamp() - interval '1 minute' OR NOT starts_with(key, $3::text))`

// schedulesFormat selects a page of Schedules, and handles the prefix as listFormat does. It clamps
// the column "next" to times that Go can decode from JSON.
const schedulesFormat = `
SELECT coalesce(json_agg(page), '[]')::text, clock_timestamp() FROM (
    SELECT key, cron, zone, (extract(epoch FROM skip_late) * 1e6)::bigint * 1000 AS skip_late_ns, paused,
        ARRAY[least(greatest(next, '1970-01-01Z'), '9000-01-01Z')] AS next
    FROM ladder.recurring WHERE destination = $1::text AND key > $2::text AND key >= $3::text%[1]s ORDER BY key LIMIT $4::bigint
) AS page WHERE starts_with(key, $3::text)`

// Schedules returns a page of the schedules of a destination, sorted by key. An empty page is the
// end of the list. ListOptions.Unsendable does not apply to schedules.
func (t *Timers) Schedules(ctx context.Context, db DB, destination string, options ListOptions) ([]ScheduleEntry, error) {
	options, err := options.normalize(destination)
	if err != nil {
		return nil, err
	}
	if options.Unsendable {
		return nil, fmt.Errorf("%w: Unsendable: selects timers, not schedules", ladder.ErrInvalidConfig)
	}
	entries, now, err := t.store.SchedulePage(ctx, db, destination, options)
	if err != nil {
		return nil, err
	}
	for i := range entries {
		entries[i].setComputedFields(now)
	}
	return entries, nil
}

func (p postgres) SchedulePage(ctx context.Context, db DB, destination string, options ListOptions) (entries []ScheduleEntry, now time.Time, err error) {
	var page string
	search, args := options.containsCondition(destination)
	if options.Stopped {
		search += stoppedSQL
	}
	if err := p.queryRow(ctx, db, fmt.Sprintf(schedulesFormat, search), args...).Scan(&page, &now); err != nil {
		return nil, now, err
	}
	err = json.Unmarshal([]byte(page), &entries)
	return entries, now, err
}

// setComputedFields sets Overdue and Error, and adds two more runs to the stored time in Next.
func (e *ScheduleEntry) setComputedFields(now time.Time) {
	e.Overdue = !e.Paused && now.Sub(e.Next[0]) > time.Minute
	times, err := parseSchedule(e.Cron, e.Zone)
	if err != nil {
		e.Error = err.Error()
		return
	}
	if e.Next[0].After(now) {
		now = e.Next[0]
	}
	second := times.Next(now)
	e.Next = []time.Time{e.Next[0].In(second.Location()), second, times.Next(second)}
}
