package ladderotel

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// The methods in this file make [Observer] implement timer.Observer, timer.StoppedObserver and
// timer.SkipObserver, without importing package timer.

type timerMetrics struct {
	sent     metric.Int64Counter
	failed   metric.Int64Counter
	lateness metric.Float64Histogram
	pending  metric.Int64ObservableGauge
	overdue  metric.Float64ObservableGauge

	skipped    metric.Int64Counter
	unsendable metric.Int64ObservableGauge
	paused     metric.Int64ObservableGauge

	lastPending      atomic.Pointer[report]
	recentOverdue    recentReports // in nanoseconds
	recentUnsendable recentReports
	recentPaused     recentReports
}

const (
	// reportWindow is the longest time between two reports of a timer.Relay, which waits for 15
	// seconds, and then measures for up to ten.
	reportWindow = 25 * time.Second
	// maxReportAge is how long the gauges keep exporting the last report. An older report means
	// that all relays have stopped.
	maxReportAge = time.Minute
)

// recentReports finds the highest report for a gauge. The relays of several schemas can share an
// Observer, and a healthy relay must not hide the report of a sick one.
type recentReports struct {
	mu      sync.Mutex
	reports []report // the oldest first; each is higher than all later ones
}

type report struct {
	at    time.Time
	value int64
}

// add appends a report, and drops those that can no longer be the highest.
func (r *recentReports) add(value int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.reports = slices.DeleteFunc(r.reports, func(old report) bool {
		return old.value <= value || now.Sub(old.at) > reportWindow
	})
	r.reports = append(r.reports, report{at: now, value: value})
}

// highest returns the highest value within reportWindow, or else the last one within maxReportAge.
func (r *recentReports) highest() (value int64, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var age time.Duration
	for _, next := range r.reports {
		value = next.value
		age = time.Since(next.at)
		if age <= reportWindow {
			break
		}
	}
	return value, len(r.reports) > 0 && age < maxReportAge
}

// register creates the instruments. They are exported once they have a value.
func (t *timerMetrics) register(m *instrumentFactory, baseAttributes []attribute.KeyValue) error {
	t.sent = m.counter("ladder.timers.sent", "{timer}", "Timers whose message the broker has confirmed.")
	t.failed = m.counter("ladder.timers.failed", "{attempt}", "Failed attempts to send a timer.")
	t.lateness = m.histogram("ladder.timers.lateness", "Time from when a timer was due until the broker confirmed its message.", latenessBounds)
	t.pending = m.gauge("ladder.timers.pending", "{timer}", "Estimate of the timers waiting in the database, from the relay that reported last.")
	t.overdue = m.secondsGauge("ladder.timers.overdue", "How late the oldest unsent timer, or run of a schedule, is. Highest report of the last 25 seconds.")
	t.skipped = m.counter("ladder.timers.skipped", "{skip}", "Times that a schedule dropped one or more late runs.")
	t.unsendable = m.gauge("ladder.timers.unsendable", "{timer}", "Timers that relays have given up on. Highest report of the last 25 seconds.")
	t.paused = m.gauge("ladder.timers.paused", "{schedule}", "Paused schedules that have missed a run. Highest report of the last 25 seconds.")
	if m.err != nil {
		return m.err
	}
	_, err := m.meter.RegisterCallback(func(_ context.Context, to metric.Observer) error {
		attributes := attributeOption(baseAttributes, nil)
		if last := t.lastPending.Load(); last != nil && time.Since(last.at) < maxReportAge {
			to.ObserveInt64(t.pending, last.value, attributes)
		}
		if overdue, ok := t.recentOverdue.highest(); ok {
			to.ObserveFloat64(t.overdue, time.Duration(overdue).Seconds(), attributes)
		}
		if unsendable, ok := t.recentUnsendable.highest(); ok {
			to.ObserveInt64(t.unsendable, unsendable, attributes)
		}
		if paused, ok := t.recentPaused.highest(); ok {
			to.ObserveInt64(t.paused, paused, attributes)
		}
		return nil
	}, t.pending, t.overdue, t.unsendable, t.paused)
	return err
}

// TimerSent records a sent timer.
func (o *Observer) TimerSent(_ string, late time.Duration) {
	o.timers.sent.Add(context.Background(), 1, o.withAttributes())
	o.timers.lateness.Record(context.Background(), max(late, 0).Seconds(), o.withAttributes())
}

// TimerFailed counts a failed attempt to send a timer.
func (o *Observer) TimerFailed(_ string, err error) {
	o.timers.failed.Add(context.Background(), 1, o.withAttributes(keyErrorType.String(publishErrorType(err))))
}

// TimersWaiting records how many timers are waiting, and how late the oldest unsent one is. The
// gauges show the latest pending, and the highest overdue of the last 25 seconds.
func (o *Observer) TimersWaiting(pending int64, overdue time.Duration) {
	o.timers.lastPending.Store(&report{at: time.Now(), value: pending})
	o.timers.recentOverdue.add(int64(overdue))
}

// TimersStopped records how many timers the relays have given up on, and how many paused schedules
// have missed a run. Each gauge shows its highest value of the last 25 seconds.
func (o *Observer) TimersStopped(unsendable, paused int64) {
	o.timers.recentUnsendable.add(unsendable)
	o.timers.recentPaused.add(paused)
	o.timers.skipped.Add(context.Background(), 0, o.withAttributes()) // export a 0, or Prometheus's rate() and increase() miss the first skip
}

// RunsSkipped counts each time that a schedule drops one or more late runs.
func (o *Observer) RunsSkipped(string) {
	o.timers.skipped.Add(context.Background(), 1, o.withAttributes())
}
