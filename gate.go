package ladder

import (
	"errors"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder/internal/gate"
	"github.com/rabbitladder/ladder/internal/safe"
)

type unavailableError struct {
	err  error
	wait time.Duration // 0 if the dependency gave no time to wait
}

func (e *unavailableError) Error() string { return e.err.Error() }
func (e *unavailableError) Unwrap() error { return e.err }

// Unavailable marks an error that says that something the [Handler] depends on is down, and not
// that the message is bad. The result may be wrapped further. Unavailable(nil) is nil, so make an
// error from a status code first.
//
// After five such results in a row, the consumer holds back: it starts no more handlers, and the
// messages stay in their queue. It then probes with one message at a time, after 1 second and then
// twice as long each time, up to 30 seconds. It resumes when a probe has any other result.
//
// While the consumer holds back, Unavailable does not count as an attempt, and the message goes to
// the end of the queue. Otherwise it counts like any error, so a message that is always unavailable
// still ends in the failed queue. If only the same one to four messages have failed during an hour
// of holding back, they are probably bad, so their attempts count again.
//
// Set ConsumerConfig.HandlerTimeout, because the consumer waits for a probe that hangs.
// docs/reference/outages.md says where the messages wait, and what happens to queues that expire.
func Unavailable(err error) error { return UnavailableFor(err, 0) }

// UnavailableFor is like [Unavailable], for a dependency that says how long to wait, as in the HTTP
// header Retry-After. The consumer holds back at the first such error, which counts as an attempt.
// The message waits for the given time, up to a day. The next probe comes after that time or after
// an hour, whichever is sooner. If wait is zero or negative, UnavailableFor is the same as
// Unavailable.
func UnavailableFor(err error, wait time.Duration) error {
	if err == nil {
		return nil
	}
	return &unavailableError{err, min(max(wait, 0), 24*time.Hour)}
}

// AsUnavailable reports whether a handler's error is [Unavailable], wrapped or not, and returns the
// wait of [UnavailableFor], or 0. It returns false if the error is also [Permanent].
func AsUnavailable(err error) (wait time.Duration, ok bool) {
	defer func() { _ = recover() }() // the methods of err can panic
	unavailable, ok := errors.AsType[*unavailableError](err)
	if permanent, _, _ := classifyError(err); !ok || permanent {
		return 0, false
	}
	return unavailable.wait, true
}

// A Rate is a number of messages in a time, such as Rate{Messages: 100, Per: time.Hour}. The
// messages are spread evenly: that rate allows one every 36 seconds, and never 100 at once.
type Rate struct {
	// Messages is the number of messages. Zero means no limit.
	Messages int
	// Per is the time, at least a millisecond. Defaults to one second.
	Per time.Duration
}

func (r Rate) validate() error {
	switch {
	case r.Messages < 0:
		return invalidConfig("RateLimit.Messages", r.Messages, "must be positive")
	case r.Per < time.Millisecond:
		return invalidConfig("RateLimit.Per", r.Per, "must be at least 1ms")
	}
	return nil
}

// interval returns the time between two messages, rounded up, or 0 for no limit.
func (r Rate) interval() time.Duration {
	if r.Messages == 0 {
		return 0
	}
	return (r.Per-1)/time.Duration(r.Messages) + 1
}

// newGate returns a consumer's rate limiter and circuit breaker. alone is true if the queue can
// have no other consumer. recorder is a function because the recorder is created later.
func newGate(config ConsumerConfig, alone bool, recorder func() *journalRecorder) *gate.Gate {
	logger, observer := config.Connection.loggerAndObserver()
	notify := func(call func(HoldBackObserver, HoldBackEvent), e HoldBackEvent) {
		if o, ok := observer.(HoldBackObserver); ok {
			if err := safe.Call(func() error { call(o, e); return nil }); err != nil {
				logger.Error("ladder: the Observer panicked", "queue", config.Queue, "error", err)
			}
		}
	}
	return gate.New(gate.Config{
		Interval: config.RateLimit.interval(), Alone: alone,
		Began: func(cause error) {
			logger.Warn("ladder: a dependency is unavailable, consumer holds back", "queue", config.Queue, "error", fmt.Sprint(cause))
			recorder().recordHoldBack(cause)
			notify(HoldBackObserver.HoldBackBegan, HoldBackEvent{Queue: config.Queue, Err: cause})
		},
		Ended: func(cause error, lasted time.Duration, why string) {
			logger.Info("ladder: consumer no longer holds back", "queue", config.Queue, "lasted", lasted.Round(time.Millisecond).String(), "reason", why)
			recorder().recordHoldBackEnd(why)
			notify(HoldBackObserver.HoldBackEnded, HoldBackEvent{Queue: config.Queue, Err: cause, Duration: lasted})
		},
	})
}
