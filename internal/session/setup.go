package session

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A Setup declares objects on the broker that some messages need. Equal values are the same setup,
// so it must be comparable.
type Setup interface {
	SetUp(context.Context, *Session) error
	// Needs returns the setup that must run first, or nil. When that one runs again, so does this
	// one.
	Needs() Setup
}

// HelpKey is the attribute of log lines that has the command for the next step.
const HelpKey = "help"

// WithHelp appends that attribute for a problem with the objects of a setup, if it has a command.
func WithHelp(setup Setup, attributes ...any) []any {
	if helper, ok := setup.(interface{ Help() string }); ok {
		return append(attributes, HelpKey, helper.Help())
	}
	return attributes
}

// A setupRun is one run of a Setup, which several callers can wait for.
type setupRun struct {
	startedAt time.Time
	done      chan struct{}
	// These are set before done is closed.

	prerequisiteDoneAt time.Time // when Needs had succeeded
	err                error
}

// setupRetryInterval is the minimum time from a failed run to the next one.
const setupRetryInterval = time.Second

// SetUp runs a setup, unless it has already succeeded in this session. After a failure, it runs
// again if a second has passed.
func (s *Session) SetUp(ctx context.Context, setup Setup) error {
	return s.SetUpAgain(ctx, setup, time.Time{}, nil)
}

// SetUpAgain is like SetUp, but also runs a setup whose last run began before since, because one of
// its objects was missing then. The log shows missing as the reason.
func (s *Session) SetUpAgain(ctx context.Context, setup Setup, since time.Time, missing error) error {
	r := s.ensureSetupRun(setup, since, missing) //nolint:contextcheck // others wait for it too
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// StartSetUp is like SetUp, but does not wait. It reports whether the setup has succeeded.
func (s *Session) StartSetUp(setup Setup) bool {
	r := s.ensureSetupRun(setup, time.Time{}, nil)
	return isClosed(r.done) && r.err == nil
}

// ensureSetupRun returns the last run of a setup, or a new one if that is outdated.
func (s *Session) ensureSetupRun(setup Setup, since time.Time, missing error) *setupRun {
	s.setupMu.Lock()
	defer s.setupMu.Unlock()
	r := s.setups[setup]
	if r == nil || isClosed(r.done) && s.needsRerun(setup, r, since) {
		r = &setupRun{startedAt: time.Now(), done: make(chan struct{})}
		s.setups[setup] = r
		go s.runSetup(setup, r, since, missing)
	}
	return r
}

// needsRerun reports whether a setup must run again. Call it with setupMu held, after its last run
// has ended.
func (s *Session) needsRerun(setup Setup, last *setupRun, since time.Time) bool {
	if last.err != nil {
		return time.Since(last.startedAt) > setupRetryInterval
	}
	prerequisite := s.setups[setup.Needs()]
	return last.startedAt.Before(since) || prerequisite != nil && prerequisite.startedAt.After(last.prerequisiteDoneAt)
}

func (s *Session) runSetup(setup Setup, r *setupRun, since time.Time, missing error) {
	defer close(r.done)
	for until, _ := s.Blocked(); until != nil; until, _ = s.Blocked() {
		<-until // until then the broker does not read
	}
	if prerequisite := setup.Needs(); prerequisite != nil {
		if r.err = s.SetUpAgain(context.Background(), prerequisite, since, missing); r.err != nil {
			return
		}
	}
	r.prerequisiteDoneAt = time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), s.config.SetupTimeout)
	defer cancel()
	switch r.err = setup.SetUp(ctx, s); {
	case errors.Is(r.err, amqp.ErrClosed): // the session has ended, and the Keeper says why
	case r.err != nil:
		s.logger.Error("ladder: declaring failed", WithHelp(setup, "connection", s.config.Name, "error", r.err)...)
	case missing != nil && setup.Needs() == nil:
		s.logger.Warn("ladder: missing objects were declared again", WithHelp(setup, "connection", s.config.Name, "missing", missing)...)
	}
}

// SetUpErr returns the error of a setup's last run, if that has ended.
func (s *Session) SetUpErr(setup Setup) error {
	s.setupMu.Lock()
	defer s.setupMu.Unlock()
	if r := s.setups[setup]; r != nil && isClosed(r.done) {
		return r.err
	}
	return nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
