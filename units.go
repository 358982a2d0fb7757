package ladder

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"
)

// Go reads a plain number, as in RetryAfter(60), as nanoseconds. This file warns of durations that
// are so short that they probably lack their unit.

const logNoUnit = "ladder: a duration under a millisecond may lack its unit; a plain number means nanoseconds, " +
	"so write 60 * time.Second and not 60"

// A namedDuration is a duration from a program, with the name of its field or function.
type namedDuration struct {
	name  string
	value time.Duration
}

// A unitWarning logs at most one line for a publisher or a consumer, because a correct program can
// give short durations too, for example from a jitter or from time.Until.
type unitWarning struct {
	logger *slog.Logger
	logged atomic.Bool
}

// check logs the durations that may lack their unit, unless u has logged before. The subject is the
// queue or destination that they are for.
func (u *unitWarning) check(subject slog.Attr, durations ...namedDuration) {
	if u.logged.Load() {
		return
	}
	var short []string
	for _, d := range durations {
		if 0 < d.value && d.value < time.Millisecond {
			short = append(short, d.name+" "+d.value.String())
		}
	}
	if len(short) > 0 && u.logged.CompareAndSwap(false, true) {
		u.logger.Warn(logNoUnit, subject, slog.String("durations", strings.Join(short, ", ")))
	}
}

// checkDelay checks the delay of a new message.
func (u *unitWarning) checkDelay(m *Message) {
	u.check(slog.String("destination", m.Destination), namedDuration{"delay", m.Delay})
}

// checkResult checks the duration in a handler's error.
func (u *unitWarning) checkResult(queue string, err error) {
	subject := slog.String("queue", queue)
	// A Mux chooses the delay of a message that it has no handler for.
	if _, after, _ := classifyError(err); after != nil && after.noHandler == nil {
		u.check(subject, namedDuration{"RetryAfter", after.delay})
	}
	if wait, ok := AsUnavailable(err); ok {
		u.check(subject, namedDuration{"UnavailableFor", wait})
	}
}

// checkUnits checks a consumer's configuration, and returns the consumer's unitWarning.
func (c ConsumerConfig) checkUnits() *unitWarning {
	durations := append(c.Connection.durations(), namedDuration{"HandlerTimeout", c.HandlerTimeout}, namedDuration{"MaxAge", c.MaxAge})
	// Zero selects the default of these two fields, so a program that wants none gives 1 ns.
	for _, d := range []namedDuration{{"ShutdownTimeout", c.ShutdownTimeout}, {"LateAfter", c.LateAfter}} {
		if d.value != time.Nanosecond {
			durations = append(durations, d)
		}
	}
	if policy, ok := c.Retry.(interface{ durations() []namedDuration }); ok {
		durations = append(durations, policy.durations()...)
	}
	logger, _ := c.Connection.loggerAndObserver()
	u := &unitWarning{logger: logger}
	u.check(slog.String("queue", c.Queue), durations...)
	return u
}

// checkUnits checks a publisher's configuration. A consumer's own publisher is not checked, because
// the consumer warns of their Connection.
func (p *Publisher) checkUnits() {
	durations := append(p.config.Connection.durations(), namedDuration{"Timeout", p.config.Timeout})
	p.units.check(slog.String("ladder", p.ladder.String()), durations...)
}

// durations returns the timeouts of c, which can be nil.
func (c *Connection) durations() []namedDuration {
	if c == nil {
		return nil
	}
	return []namedDuration{
		{"Connection.DialTimeout", c.DialTimeout},
		{"Connection.WriteTimeout", c.WriteTimeout},
		{"Connection.SetupTimeout", c.SetupTimeout},
	}
}

func (b ExponentialBackoff) durations() []namedDuration {
	return []namedDuration{{"Retry.Initial", b.Initial}, {"Retry.Max", b.Max}}
}

func (s FixedSteps) durations() []namedDuration {
	steps := make([]namedDuration, len(s))
	for i, step := range s {
		steps[i] = namedDuration{fmt.Sprintf("Retry[%d]", i), step}
	}
	return steps
}
