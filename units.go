package ladder

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"
)

// Go reads a plain number, as in RetryAfter(60), as nanoseconds. This file warns of durations that
// are so short that they probably lack their unit. It also tells of delays that the levels make at
// least twice as long.

const (
	logNoUnit = "ladder: a duration under a millisecond may lack its unit; a plain number means nanoseconds, " +
		"so write 60 * time.Second and not 60"
	logRounded = "ladder: a short delay is rounded up to Config.Unit; a smaller unit allows shorter delays, " +
		"but another unit is another ladder, which all programs must then use"
)

// A namedDuration is a duration from a program, with the name of its field or function.
type namedDuration struct {
	name  string
	value time.Duration
}

func (d namedDuration) String() string { return d.name + " " + d.value.String() }

// A unitWarning logs each of its two lines at most once for a publisher or a consumer, because a
// correct program can give short durations too, for example from a jitter or from time.Until.
type unitWarning struct {
	ladder        *Ladder
	logger        *slog.Logger
	loggedNoUnit  atomic.Bool
	loggedRounded atomic.Bool
}

// check logs the durations that may lack their unit. The subject is the queue or destination that
// they are for.
func (u *unitWarning) check(subject slog.Attr, durations ...namedDuration) {
	if u.loggedNoUnit.Load() {
		return
	}
	var short []string
	for _, d := range durations {
		if 0 < d.value && d.value < time.Millisecond {
			short = append(short, d.String())
		}
	}
	if len(short) > 0 && u.loggedNoUnit.CompareAndSwap(false, true) {
		u.logger.Warn(logNoUnit, subject, slog.String("durations", strings.Join(short, ", ")))
	}
}

// checkRounding logs a delay of at most half a unit.
func (u *unitWarning) checkRounding(subject slog.Attr, delay namedDuration) {
	if u.ladder.config.MaxHoldingDelay > 0 || u.loggedRounded.Load() { // holding queues do not round
		return
	}
	unit := u.ladder.config.Unit
	isShort := time.Millisecond <= delay.value && delay.value <= unit/2
	if isShort && u.loggedRounded.CompareAndSwap(false, true) {
		u.logger.Info(logRounded, subject, slog.String("given", delay.String()), slog.String("unit", unit.String()))
	}
}

// checkDelay checks the delay of a new message.
func (u *unitWarning) checkDelay(m *Message) {
	subject := slog.String("destination", m.Destination)
	delay := namedDuration{"delay", m.Delay}
	u.check(subject, delay)
	u.checkRounding(subject, delay)
}

// checkResult checks the duration in a handler's error.
func (u *unitWarning) checkResult(queue string, err error) {
	subject := slog.String("queue", queue)
	// A Mux chooses the delay of a message that it has no handler for.
	if _, after, _ := classifyError(err); after != nil && after.noHandler == nil {
		delay := namedDuration{"RetryAfter", after.delay}
		u.check(subject, delay)
		u.checkRounding(subject, delay)
	}
	if wait, ok := AsUnavailable(err); ok {
		u.check(subject, namedDuration{"UnavailableFor", wait})
	}
}

// checkUnits checks a consumer's configuration, and returns the consumer's unitWarning.
func (c ConsumerConfig) checkUnits(l *Ladder) *unitWarning {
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
	u := &unitWarning{ladder: l, logger: logger}
	subject := slog.String("queue", c.Queue)
	u.check(subject, durations...)
	u.checkRounding(subject, firstWait(c.Retry))
	return u
}

// firstWait returns a valid policy's first delay, without jitter. The delay is zero if the policy
// never retries, or is not one of ours.
func firstWait(policy RetryPolicy) namedDuration {
	switch p := policy.(type) {
	case *FixedSteps:
		return firstWait(*p)
	case *ExponentialBackoff:
		return firstWait(*p)
	case FixedSteps:
		return namedDuration{"Retry[0]", p[0]}
	case ExponentialBackoff:
		if p.MaxAttempts != 1 {
			return namedDuration{"Retry.Initial", p.withDefaults().Initial}
		}
	}
	return namedDuration{}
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
