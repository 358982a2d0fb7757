package ladderotel

import (
	"context"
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

	lastWaiting atomic.Pointer[waitingReport]
	lastStopped atomic.Pointer[stoppedReport]
}

type waitingReport struct {
	at      time.Time
	pending int64
	overdue time.Duration
}

type stoppedReport struct {
	at                 time.Time
	unsendable, paused int64
}

// maxReportAge is how long the gauges keep exporting a report. An active timer.Relay reports every
// 15 seconds, so a report older than maxReportAge means that the relay has stopped.
const maxReportAge = time.Minute

// register creates the instruments. They are exported once they have a value.
func (t *timerMetrics) register(m *instrumentFactory, baseAttributes []attribute.KeyValue) error {
	t.sent = m.counter("ladder.timers.sent", "{timer}", "Timers whose message the broker has confirmed.")
	t.failed = m.counter("ladder.timers.failed", "{attempt}", "Failed attempts to send a timer.")
	t.lateness = m.histogram("ladder.timers.lateness", "Time from when a timer was due until the broker confirmed its message.", latenessBounds)
	t.pending = m.gauge("ladder.timers.pending", "{timer}", "Estimate of the timers waiting in the database.")
	t.overdue = m.secondsGauge("ladder.timers.overdue", "How late the oldest unsent timer, or run of a schedule, is.")
	t.skipped = m.counter("ladder.timers.skipped", "{skip}", "Times that a schedule dropped one or more late runs.")
	t.unsendable = m.gauge("ladder.timers.unsendable", "{timer}", "Timers that relays have given up on.")
	t.paused = m.gauge("ladder.timers.paused", "{schedule}", "Paused schedules that have missed a run.")
	if m.err != nil {
		return m.err
	}
	_, err := m.meter.RegisterCallback(func(_ context.Context, to metric.Observer) error {
		if last := t.lastWaiting.Load(); last != nil && time.Since(last.at) < maxReportAge {
			to.ObserveInt64(t.pending, last.pending, attributeOption(baseAttributes, nil))
			to.ObserveFloat64(t.overdue, last.overdue.Seconds(), attributeOption(baseAttributes, nil))
		}
		if last := t.lastStopped.Load(); last != nil && time.Since(last.at) < maxReportAge {
			to.ObserveInt64(t.unsendable, last.unsendable, attributeOption(baseAttributes, nil))
			to.ObserveInt64(t.paused, last.paused, attributeOption(baseAttributes, nil))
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

// TimersWaiting records how many timers are waiting, and how late the oldest unsent one is.
func (o *Observer) TimersWaiting(pending int64, overdue time.Duration) {
	o.timers.lastWaiting.Store(&waitingReport{time.Now(), pending, overdue})
}

// TimersStopped records how many timers the relays have given up on, and how many paused schedules
// have missed a run.
func (o *Observer) TimersStopped(unsendable, paused int64) {
	o.timers.lastStopped.Store(&stoppedReport{time.Now(), unsendable, paused})
	o.timers.skipped.Add(context.Background(), 0, o.withAttributes()) // export a 0, or Prometheus's rate() and increase() miss the first skip
}

// RunsSkipped counts each time that a schedule drops one or more late runs.
func (o *Observer) RunsSkipped(string) {
	o.timers.skipped.Add(context.Background(), 1, o.withAttributes())
}
