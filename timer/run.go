package timer

import (
	"encoding/json"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/cron"
)

// The headers of a run. The times are in RFC 3339, with the offset of the schedule's zone.
const (
	headerKey     = "recurring-key"
	headerRun     = "recurring-run"
	headerNextRun = "recurring-next-run"
	headerZone    = "recurring-zone"
)

// A run is a message of a schedule. It stands for the schedule's instants from from, and before
// until, which is in the schedule's zone.
type run struct{ from, until time.Time }

// dueRun returns the run of a schedule that has been due since next. skipped reports that the
// first instants were too late. If all were, the run is empty: from is until.
func dueRun(times cron.Schedule, skipLate time.Duration, next, now time.Time) (r run, skipped bool) {
	r = run{from: next, until: times.Next(now)}
	if earliest := now.Add(-skipLate); skipLate > 0 && next.Before(earliest) {
		r.from, skipped = times.Next(earliest.Add(-1)), true
	}
	return r, skipped
}

// addedRun returns the run that [Timers.RunNow] adds. It covers no time, which the regular runs do.
func addedRun(times cron.Schedule, now time.Time) run {
	now = now.In(times.Next(now).Location())
	return run{from: now, until: now}
}

// key returns the key under which [Timers.List] shows the run until it is sent.
func (r run) key(schedule string) string { return schedule + "@" + r.from.UTC().Format(time.RFC3339) }

func (r run) headers(schedule string) map[string]string {
	zone := r.until.Location()
	return map[string]string{
		headerKey: schedule, headerZone: zone.String(),
		headerRun: r.from.In(zone).Format(time.RFC3339), headerNextRun: r.until.Format(time.RFC3339),
	}
}

func (r run) headersJSON(schedule string) string {
	object, _ := json.Marshal(r.headers(schedule)) //nolint:errchkjson // strings cannot fail
	return unescape.Replace(string(object))
}

// Span returns the time that a run of a schedule covers, in the schedule's zone. from is when it
// was due, and until is when the next run is due. After an outage, the span includes all runs that
// were missed. ok is false if the message is not a run.
//
// Each span begins where the previous one ends, unless SkipLate has dropped runs, or Cron or Zone
// has changed. The span of a run that [Timers.RunNow] has added is empty: until is from.
func Span(d *ladder.Delivery) (from, until time.Time, ok bool) {
	header := func(name string) string {
		value, _ := d.Headers[name].(string)
		return value
	}
	from, err := time.Parse(time.RFC3339, header(headerRun))
	if err != nil {
		return time.Time{}, time.Time{}, false
	}
	if until, err = time.Parse(time.RFC3339, header(headerNextRun)); err != nil {
		return time.Time{}, time.Time{}, false
	}
	if zone, err := cron.Zone(header(headerZone)); err == nil { // otherwise the offsets must do
		from, until = from.In(zone), until.In(zone)
	}
	return from, until, true
}

// Superseded reports whether a message is a run of a schedule, and the next run is already due. A
// handler that needs only the newest run can then return nil. That happens when runs have waited in
// the queue, or for a retry. The newest run's [Span] does not include theirs, so a handler that
// needs every span must not skip them.
//
// Superseded compares the end of the [Span] with this machine's clock. It does not know whether the
// schedule has been changed, paused or ended since. A run of [Timers.RunNow] is never superseded.
func Superseded(d *ladder.Delivery) bool {
	from, until, ok := Span(d)
	return ok && from.Before(until) && !time.Now().Before(until)
}
