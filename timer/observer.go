package timer

import (
	"log/slog"
	"time"

	"github.com/rabbitladder/ladder/internal/safe"
)

// An Observer receives the events of a [Relay], for metrics. The methods are called from the
// relay's goroutines and must return quickly. Embed [NopObserver] to implement only some methods.
// Package ladderotel has an Observer for OpenTelemetry. A panic in a method is logged with its
// stack, and the relay goes on.
//
// Future releases will not add methods to Observer. New events will come as optional interfaces,
// such as [SkipObserver].
type Observer interface {
	// TimerSent is called for each message that the broker has confirmed. The argument late is the
	// time since the message was due.
	TimerSent(destination string, late time.Duration)
	// TimerFailed is called for each failed attempt to send a message. The relay tries again,
	// unless the message can never be sent.
	TimerFailed(destination string, err error)
	// TimersWaiting is called every 15 seconds. pending is PostgreSQL's estimate of the number of
	// waiting timers, which autovacuum updates. overdue is the lateness of the oldest unsent
	// message, whether it comes from a timer or from a schedule.
	TimersWaiting(pending int64, overdue time.Duration)
}

// NopObserver does nothing. Embed it in an [Observer].
type NopObserver struct{}

// TimerSent does nothing.
func (NopObserver) TimerSent(string, time.Duration) {}

// TimerFailed does nothing.
func (NopObserver) TimerFailed(string, error) {}

// TimersWaiting does nothing.
func (NopObserver) TimersWaiting(int64, time.Duration) {}

// A StoppedObserver is an [Observer] that gets separate counts of unsendable timers and paused
// schedules, which both need an operator's attention. For an Observer without this interface, such
// timers and schedules count toward the overdue argument of TimersWaiting instead.
type StoppedObserver interface {
	// TimersStopped is called every 15 seconds. unsendable counts the timers that relays have given
	// up on. paused counts the paused schedules that have missed a run.
	TimersStopped(unsendable, paused int64)
}

// A SkipObserver is an [Observer] that is also notified when runs of a schedule are dropped.
type SkipObserver interface {
	// RunsSkipped is called when Recurring.SkipLate drops one or more runs of a schedule.
	RunsSkipped(destination string)
}

// A safeObserver passes each event on to the user's Observer, and logs a panic. It drops the events
// that the user's Observer has no method for. The zero value drops all events.
type safeObserver struct {
	user   Observer // or nil
	logger *slog.Logger
}

func (o safeObserver) call(method func()) {
	if o.user != nil {
		safe.Do(o.logger, "the Observer", method)
	}
}

func (o safeObserver) TimerSent(destination string, late time.Duration) {
	o.call(func() { o.user.TimerSent(destination, late) })
}

func (o safeObserver) TimerFailed(destination string, err error) {
	o.call(func() { o.user.TimerFailed(destination, err) })
}

func (o safeObserver) TimersWaiting(pending int64, overdue time.Duration) {
	o.call(func() { o.user.TimersWaiting(pending, overdue) })
}

func (o safeObserver) countsStopped() bool {
	_, ok := o.user.(StoppedObserver)
	return ok
}

func (o safeObserver) TimersStopped(unsendable, paused int64) {
	if user, ok := o.user.(StoppedObserver); ok {
		o.call(func() { user.TimersStopped(unsendable, paused) })
	}
}

func (o safeObserver) RunsSkipped(destination string) {
	if user, ok := o.user.(SkipObserver); ok {
		o.call(func() { user.RunsSkipped(destination) })
	}
}
