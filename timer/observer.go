package timer

import "time"

// An Observer receives the events of a [Relay], for metrics. The methods are called from the
// relay's goroutines and must return quickly. Embed [NopObserver] to implement only some methods.
// Package ladderotel has an Observer for OpenTelemetry.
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
