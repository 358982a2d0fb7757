package session

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A Setup declares the exchanges, queues and bindings that some messages need. Setups are used as
// map keys, so they must be comparable.
//
// A session outlives publishers and consumers, and remembers each setup by its value. A setup must
// therefore be equal for equal settings, or be an [OwnedSetup].
type Setup interface {
	SetUp(context.Context, *Session) error
	// Needs returns the setup that must run first, or nil. Whenever that prerequisite is repeated,
	// the setup that needs it must be repeated too.
	Needs() Setup
}

// An OwnedSetup is a Setup that only one consumer uses. The session, which can outlive many
// consumers, forgets such a setup some time after the consumer has stopped.
type OwnedSetup interface {
	Setup
	// Owner returns a context that ends when the consumer has stopped.
	Owner() context.Context
}

// HelpKey is the key of the log attribute that suggests a shell command to the operator.
const HelpKey = "help"

// WithHelp appends a HelpKey attribute to log attributes, if setup has a Help method.
func WithHelp(setup Setup, attributes ...any) []any {
	if helper, ok := setup.(interface{ Help() string }); ok {
		return append(attributes, HelpKey, helper.Help())
	}
	return attributes
}

// A setupRun is one run of a Setup, which several callers can wait for.
type setupRun struct {
	startedAt time.Time
	mayBeLazy bool

	// SetUpOrRecheck sets these two fields, with setupMu held.
	rechecks      int  // passed on to the next run
	recheckWanted bool // the next run need not wait for setupRetryInterval

	done               chan struct{} // closed when the fields below are set
	endedAt            time.Time
	prerequisiteDoneAt time.Time
	leftOut            *Bindings // nil unless the run was lazy
	err                error
}

// setupRetryInterval is the minimum time from the end of a failed run to the next run.
const setupRetryInterval = time.Second

// SetUp runs a setup, unless it has already succeeded in this session. A failed setup is retried at
// most once a second, and calls in between return its last error.
func (s *Session) SetUp(ctx context.Context, setup Setup) error {
	return s.SetUpAgain(ctx, setup, time.Time{}, nil)
}

// SetUpOrRecheck is like SetUp, but repeats an earlier run that found an object missing, which the
// program may have declared since. After a few repetitions, setupRetryInterval applies as usual.
func (s *Session) SetUpOrRecheck(ctx context.Context, setup Setup) error {
	calledAt := time.Now()
	if err := s.SetUp(ctx, setup); !errors.Is(err, ErrMissing) {
		return err
	}
	s.requestRecheck(setup, calledAt)
	return s.SetUp(ctx, setup)
}

// requestRecheck lets a failed run be repeated at once, if it has started before the given time.
func (s *Session) requestRecheck(setup Setup, startedBefore time.Time) {
	const maxRechecks = 3
	s.setupMu.Lock()
	defer s.setupMu.Unlock()
	r := s.setups[setup]
	isOutdated := r != nil && r.startedAt.Before(startedBefore)
	if isOutdated && !r.recheckWanted && r.rechecks < maxRechecks {
		r.recheckWanted = true
		r.rechecks++
	}
}

// SetUpAgain is like SetUp, for a caller that found one of the setup's objects missing at the time
// missingAt. Even a successful setup is repeated, unless the setup has been started again since
// that time. missingErr is logged as the reason.
func (s *Session) SetUpAgain(ctx context.Context, setup Setup, missingAt time.Time, missingErr error) error {
	r := s.ensureSetupRun(setup, missingAt, missingErr) //nolint:contextcheck // other callers share the run
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// StartSetUp is like SetUp, but does not wait. It reports whether the setup has succeeded.
func (s *Session) StartSetUp(setup Setup) bool {
	return s.ensureSetupRun(setup, time.Time{}, nil).succeeded()
}

// IsSetUp reports whether a setup has succeeded in this session. It never starts the setup.
func (s *Session) IsSetUp(setup Setup) bool {
	s.setupMu.Lock()
	defer s.setupMu.Unlock()
	return s.setups[setup].succeeded()
}

func (r *setupRun) succeeded() bool { return r != nil && isClosed(r.done) && r.err == nil }

// ForgetSetUp makes the next call of SetUp repeat a setup that has succeeded.
func (s *Session) ForgetSetUp(setup Setup) {
	s.setupMu.Lock()
	defer s.setupMu.Unlock()
	if s.setups[setup].succeeded() {
		delete(s.setups, setup)
	}
}

func (s *Session) ensureSetupRun(setup Setup, missingAt time.Time, missingErr error) *setupRun {
	s.setupMu.Lock()
	defer s.setupMu.Unlock()
	last := s.setups[setup]
	if last != nil && !s.needsRerun(setup, last, missingAt) {
		return last
	}
	r := &setupRun{startedAt: time.Now(), done: make(chan struct{})}
	if last == nil {
		r.mayBeLazy = missingErr == nil && setup.Needs() == nil
		maps.DeleteFunc(s.setups, isAbandoned) // only a new setup makes the map grow
	} else {
		r.rechecks = last.rechecks
	}
	s.setups[setup] = r
	go s.runSetup(setup, r, missingAt, missingErr)
	return r
}

func isAbandoned(setup Setup, _ *setupRun) bool {
	owned, ok := setup.(OwnedSetup)
	return ok && owned.Owner().Err() != nil
}

// needsRerun must be called with setupMu held.
func (s *Session) needsRerun(setup Setup, last *setupRun, missingAt time.Time) bool {
	if !isClosed(last.done) {
		return false
	}
	if last.err != nil {
		return last.recheckWanted || time.Since(last.endedAt) > setupRetryInterval
	}
	prerequisite := s.setups[setup.Needs()]
	prerequisiteRanAgain := prerequisite != nil && prerequisite.startedAt.After(last.prerequisiteDoneAt)
	return last.startedAt.Before(missingAt) || prerequisiteRanAgain
}

func (s *Session) runSetup(setup Setup, r *setupRun, missingAt time.Time, missingErr error) {
	defer close(r.done)
	defer func() { r.endedAt = time.Now() }()
	for until, _ := s.Blocked(); until != nil; until, _ = s.Blocked() {
		<-until // the broker does not read from a blocked connection
	}
	if prerequisite := setup.Needs(); prerequisite != nil {
		if r.err = s.SetUpAgain(context.Background(), prerequisite, missingAt, missingErr); r.err != nil {
			return
		}
	}
	r.prerequisiteDoneAt = time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), s.config.SetupTimeout)
	defer cancel()
	if lazy, ok := setup.(LazySetup); ok && r.mayBeLazy {
		r.leftOut, r.err = lazy.SetUpLazily(ctx, s)
	} else {
		r.err = setup.SetUp(ctx, s)
	}
	switch b := r.leftOut; {
	case b != nil:
		b.bound = make([]bool, len(b.Requests))
		b.wanted = make([]bool, len(b.Requests))
		b.rounds = map[*Session]chan struct{}{}
		s.lazySetups.Add(1)
		go s.bindRest(setup, b)
		return
	case errors.Is(r.err, amqp.ErrClosed): // the Reconnector logs why the session has ended
	case r.err != nil:
		s.logger.Error("ladder: declaring failed", WithHelp(setup, s.LogAttributes("error", r.err)...)...)
	case missingErr != nil && setup.Needs() == nil:
		s.logger.Warn("ladder: missing objects were declared again; if a queue was deleted, so were its messages", WithHelp(setup, s.LogAttributes("missing", missingErr)...)...)
	}
	if r.err == nil && s.config.AfterSetUp != nil {
		s.config.AfterSetUp(s, setup)
	}
}

// PipelineSetup is like Pipeline, for the hundreds of requests of a large [Setup]. Once such a
// pipeline has got no answer, the Reconnector's later sessions send the requests in parts, and the
// timeouts apply to each part instead of ctx's deadline.
//
// The reason is that the broker serves its connections in turns. If hundreds of them run a setup
// together, all can time out before one has finished, and would then start over forever.
func (s *Session) PipelineSetup(ctx context.Context, requests ...Request) error {
	const requestsPerPart = 16
	r := s.reconnector
	size := max(len(requests), 1)
	if r != nil && r.setupUnanswered.Load() {
		ctx = context.WithoutCancel(ctx)
		size = requestsPerPart
	}
	for part := range slices.Chunk(requests, size) {
		answered := s.WatchCall(setupCall)
		err := s.Pipeline(ctx, part...)
		answered()
		if err != nil {
			if r != nil && !ChannelRefused(err) {
				r.setupUnanswered.Store(true)
			}
			return err
		}
	}
	return nil
}

// Declared returns the names of the setups whose queues have existed. The set outlasts the session.
func (s *Session) Declared() *sync.Map { return s.config.Declared }

// SetUpErr returns the error of a setup's latest run, or nil if the run has not finished.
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
