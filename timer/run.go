package timer

import (
	"encoding/json"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/cron"
)

// The headers of a schedule's messages. Times are in RFC 3339, in the schedule's zone.
const (
	headerKey       = "recurring-key"
	headerDue       = "recurring-due"
	headerSpanFrom  = "recurring-run"
	headerSpanUntil = "recurring-next-run"
	headerZone      = "recurring-zone"
)

// A run is one message of a schedule. It covers the period [from, until), called its span. The
// field next holds the due time of the following run, in the schedule's zone.
type run struct{ due, from, until, next time.Time }

// spanStartSQL computes where the next span of the schedule row "r" begins, or NULL if the schedule
// has never run. A span normally begins at r.next, but changing a schedule can move r.next. So
// Repeat saves the start in span_from, and the new r.next in span_for.
//
// Once a relay has advanced r.next, r.next differs from span_for. In that case span_from is only a
// lower bound that prevents overlapping spans. So relays never need to update the two columns. Both
// are NULL in a schedule that was stored in version 2 of the tables. An infinite time, which only a
// manual edit can store, counts as NULL.
const spanStartSQL = `nullif(nullif(CASE WHEN r.span_for = r.next THEN r.span_from ELSE greatest(r.next, r.span_from) END, 'infinity'), '-infinity')`

// dueRun returns the run to send for a schedule that is due. The argument start is the value of
// spanStartSQL. If skipLate is positive, dueRun drops the runs that are more than skipLate overdue,
// and reports whether it dropped any. If no run is left to send, r.due equals r.next.
func dueRun(times cron.Schedule, skipLate time.Duration, start *time.Time, due, now time.Time) (r run, skipped bool) {
	next := times.Next(now)
	r = run{due: due, from: due, until: next, next: next}
	if earliest := now.Add(-skipLate); skipLate > 0 && due.Before(earliest) {
		skipped = true
		r.due = times.Next(earliest.Add(-1))
		r.from = r.due
	}
	if start != nil && (!skipped || start.After(r.from)) {
		r.from = *start
	}
	if !r.from.Before(r.until) { // earlier runs have covered the whole period, so the span is empty
		r.from, r.until = r.due, r.due
	}
	return r, skipped
}

// manualRun returns the run that [Timers.RunNow] adds. Its span is empty, because the regular runs
// already cover that time.
func manualRun(times cron.Schedule, now time.Time) run {
	return run{due: now, from: now, until: now, next: times.Next(now)}
}

// key returns the timer key under which [Timers.List] shows the run until it is sent.
func (r run) key(schedule string) string { return schedule + "@" + r.due.UTC().Format(time.RFC3339) }

func (r run) headers(schedule string) map[string]string {
	zone := r.next.Location()
	return map[string]string{
		headerKey:       schedule,
		headerZone:      zone.String(),
		headerDue:       r.due.In(zone).Format(time.RFC3339),
		headerSpanFrom:  r.from.In(zone).Format(time.RFC3339),
		headerSpanUntil: r.until.In(zone).Format(time.RFC3339),
	}
}

func (r run) headersJSON(schedule string) string {
	object, _ := json.Marshal(r.headers(schedule)) //nolint:errchkjson // strings cannot fail
	return jsonUnescaper.Replace(string(object))
}

// Span returns the period that a run of a schedule covers, in the schedule's zone. A span begins
// where the previous span ended, and ends when the next run is due. So spans have no overlaps, and
// no gaps unless SkipLate drops runs. After an outage, one span covers the periods of all missed
// runs. ok is false if the message is not a run.
//
// The span normally begins at the run's due time. After a change of Cron or Zone, the span can
// begin earlier or later, so use [DueTime] if you need the due time.
//
// The span is empty if [Timers.RunNow] has added the run, or if the schedule has changed and
// earlier runs already cover the whole period. An empty span begins and ends at the due time.
func Span(d *ladder.Delivery) (from, until time.Time, ok bool) {
	from, hasFrom := headerTime(d, headerSpanFrom)
	until, hasUntil := headerTime(d, headerSpanUntil)
	if !hasFrom || !hasUntil {
		return time.Time{}, time.Time{}, false
	}
	return from, until, true
}

// DueTime returns when a run of a schedule was due, in the schedule's zone. After an outage, the
// result is the time of the first missed run. Unlike [ladder.Delivery.FirstDue], DueTime is exact,
// and stays the same when the run is replayed. ok is false if the message is not a run.
func DueTime(d *ladder.Delivery) (due time.Time, ok bool) {
	if due, ok := headerTime(d, headerDue); ok {
		return due, true
	}
	// A stored run can lack headerDue. Its span then begins at the due time.
	return headerTime(d, headerSpanFrom)
}

// headerTime parses the time in a header, and returns it in the schedule's zone.
func headerTime(d *ladder.Delivery, name string) (time.Time, bool) {
	text, _ := d.Headers[name].(string)
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, false
	}
	zoneName, _ := d.Headers[headerZone].(string)
	if zone, err := cron.Zone(zoneName); err == nil { // for an unknown zone, keep the parsed UTC offset
		at = at.In(zone)
	}
	return at, true
}

// Superseded reports whether a message is a run of a schedule whose next run is already due. That
// happens when a run has waited in the queue or for a retry. The newest run's [Span] does not
// include the spans of superseded runs, so a handler that needs every span must not skip any run.
//
// If messages wait in the queue for longer than the time between two runs, every run is superseded.
// A handler that skipped them all would never do its work. So skip a superseded run only if the
// work has been done at least once since that run's [DueTime].
//
// Superseded compares the end of the [Span] with this machine's clock. It does not know whether the
// schedule has been changed, paused or ended since. A run with an empty span, such as a run of
// [Timers.RunNow], is never superseded.
func Superseded(d *ladder.Delivery) bool {
	from, until, ok := Span(d)
	return ok && from.Before(until) && !time.Now().Before(until)
}
