package ladder

import (
	"cmp"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/setting"
)

// Go reads a plain number, as in RetryAfter(60), as nanoseconds. This file refuses settings that are
// so short that they probably lack their unit, and warns of such delays. It also tells of delays
// that the levels make at least twice as long.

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
// correct program can give short delays too, for example from a jitter or from time.Until.
type unitWarning struct {
	ladder        *Ladder
	logger        *slog.Logger
	loggedNoUnit  atomic.Bool
	loggedRounded atomic.Bool
}

// check logs a delay that may lack its unit. The subject is the queue or destination that it is for.
func (u *unitWarning) check(subject slog.Attr, delay namedDuration) {
	if setting.LacksUnit(delay.value) && u.loggedNoUnit.CompareAndSwap(false, true) {
		u.logger.Warn(logNoUnit, subject, slog.String("durations", delay.String()))
	}
}

// checkRounding logs a delay of at most half a unit.
func (u *unitWarning) checkRounding(subject slog.Attr, delay namedDuration) {
	if u.loggedRounded.Load() {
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
	if u.ladder.config.MaxHoldingDelay <= 0 { // otherwise nothing is rounded, or the prober has warned
		u.checkRounding(subject, delay)
	}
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

// newUnitWarning returns a consumer's unitWarning, which has checked the first wait of a retry.
func (c ConsumerConfig) newUnitWarning(l *Ladder) *unitWarning {
	logger, _ := c.Connection.loggerAndObserver()
	u := &unitWarning{ladder: l, logger: logger}
	u.checkRounding(slog.String("queue", c.Queue), firstWait(c.Retry))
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

// requireUnits takes the results of the checks in package setting, and returns the first error as
// an invalid configuration.
func requireUnits(results ...error) error {
	if err := cmp.Or(results...); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalidConfig, err)
	}
	return nil
}

func (c Config) checkUnits() error {
	return requireUnits(setting.CheckWait("MaxHoldingDelay", c.MaxHoldingDelay))
}

func (c PublisherConfig) checkUnits() error {
	return requireUnits(setting.CheckLimit("Timeout", c.Timeout))
}

func (c ConsumerConfig) checkUnits() error {
	return requireUnits(
		setting.CheckLimit("HandlerTimeout", c.HandlerTimeout),
		setting.CheckLimit("MaxAge", c.MaxAge),
		setting.CheckWait("ShutdownTimeout", c.ShutdownTimeout),
		setting.CheckWait("LateAfter", c.LateAfter),
	)
}

func (b ExponentialBackoff) checkUnits() error {
	return requireUnits(setting.CheckWait("Retry.Initial", b.Initial), setting.CheckWait("Retry.Max", b.Max))
}

func (s FixedSteps) checkUnits() error {
	results := make([]error, len(s))
	for i, step := range s {
		results[i] = setting.CheckWait(fmt.Sprintf("Retry[%d]", i), step)
	}
	return requireUnits(results...)
}

// checkTimeouts also refuses a negative timeout.
func (c *Connection) checkTimeouts() error {
	for _, timeout := range []namedDuration{
		{"Connection.DialTimeout", c.DialTimeout},
		{"Connection.WriteTimeout", c.WriteTimeout},
		{"Connection.SetupTimeout", c.SetupTimeout},
	} {
		if timeout.value < 0 {
			return invalidConfig(timeout.name, timeout.value, "must be positive")
		}
		if err := requireUnits(setting.CheckLimit(timeout.name, timeout.value)); err != nil {
			return err
		}
	}
	return nil
}
