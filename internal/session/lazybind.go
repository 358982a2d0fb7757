package session

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/version"
)

// AMQP cannot ask whether a binding exists, so each session binds again. In a cluster, that is a
// replicated write even if it changes nothing, and hundreds of bindings take seconds. This file
// lets a message wait only for the bindings on its route, and renews the others in the background.
// With Mnesia, the default before RabbitMQ 4.2, one silent node makes writes hang on all nodes for
// a minute, while queues work. Messages then rely on the bindings of earlier sessions.
//
// A binding is put off but never skipped, because an interrupted declaration leaves some out, and
// their messages would be parked.

// A LazySetup is a Setup whose bindings can wait if its queues and exchanges exist. A Setup with a
// prerequisite is never lazy itself, and its messages wait for the prerequisite's bindings.
type LazySetup interface {
	Setup
	// SetUpLazily replaces a session's first call of SetUp, unless something is known to be missing.
	// It returns the bindings that it has left out, or nil if it has done all that SetUp does.
	SetUpLazily(context.Context, *Session) (*Bindings, error)
}

// Bindings are the bindings that a LazySetup has left out on a session, and on its new logins.
type Bindings struct {
	Requests []Request              // one for each binding, beginning with those that most messages need
	Route    func(key string) []int // the indexes of the requests that a routing key needs
	Known    *KnownBindings         // indexed like Requests

	mu            sync.Mutex
	bound, wanted []bool                     // by index; a binding is wanted once a message has needed it
	rounds        map[*Session]chan struct{} // closed when the session's bindWanted returns, or writes hang
}

const (
	// If messages wait for manyBindings, all earlier requests are sent too. Routes change as delays
	// run down, so a large batch would otherwise need many more round trips.
	manyBindings = 64
	// The background work has renewalSteps steps, about a second apart.
	renewalSteps = 40
	// After a slow step, the work rests for restFactor times as long as the step took, so that a
	// fleet does not saturate the broker.
	restFactor = 4
	// Writes hang if a single binding takes probeTimeout.
	probeTimeout = 5 * time.Second
)

// BindRoute returns nil if the bindings for a routing key exist, or are known and writes hang.
// Otherwise it begins to bind them, and returns a channel. When that channel is closed, call SetUp,
// which reports a failure, and then BindRoute again. SetUp must have succeeded before the first call.
func (s *Session) BindRoute(setup Setup, key string) <-chan struct{} {
	if s.lazySetups.Load() == 0 {
		return nil
	}
	setup = cmp.Or(setup.Needs(), setup)
	run := s.ensureSetupRun(setup, time.Time{}, nil)
	if !run.succeeded() {
		return run.done
	}
	b := run.leftOut
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	unbound := slices.DeleteFunc(b.Route(key), func(i int) bool { return b.bound[i] })
	if len(unbound) == 0 {
		return nil
	}
	for _, i := range unbound {
		b.wanted[i] = true
	}
	known := b.Known.HasAll(unbound...)
	if b.rounds[s] == nil { // another session's round may be waiting for this login to end
		b.rounds[s] = make(chan struct{})
		go s.bindWanted(setup, run, unbound[0], known)
	}
	if known && s.hangingProbe() != nil {
		return nil
	}
	return b.rounds[s]
}

// bindWanted binds in one round trip what all waiting messages need. If that fails, it runs the
// whole setup, which declares a missing object or explains the refusal.
func (s *Session) bindWanted(setup Setup, run *setupRun, first int, known bool) {
	b := run.leftOut
	if resumed := s.ProbeWrites(context.Background(), b.Requests[first], known); resumed != nil {
		b.mu.Lock()
		close(b.rounds[s])
		b.rounds[s] = make(chan struct{}) // for the messages whose bindings are not known
		b.mu.Unlock()
		<-resumed
	}
	indexes := b.unbound(func(i int) bool { return b.wanted[i] })
	if len(indexes) >= manyBindings {
		last := slices.Max(indexes)
		indexes = b.unbound(func(i int) bool { return i <= last })
	}
	if err := b.bind(indexes, s.PipelineSetup); err != nil {
		_ = s.SetUpAgain(context.Background(), setup, run.startedAt.Add(time.Nanosecond), Explain(err))
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.rounds[s])
	delete(b.rounds, s)
}

// bindRest renews the other bindings, which waiting messages and passive programs may need. It
// gives up at a refusal, because an operator may be removing the objects on purpose.
func (s *Session) bindRest(setup Setup, b *Bindings) {
	perStep := len(b.Requests)/renewalSteps + 1
	var took time.Duration
	for {
		aboutASecond := time.Second/2 + rand.N(time.Second)
		select {
		case <-time.After(max(aboutASecond, restFactor*took)):
		case <-s.done:
			return
		}
		indexes := b.unbound(func(int) bool { return true })
		began := time.Now()
		if len(indexes) == 0 {
			s.lazySetups.Add(-1)
			return
		}
		if err := b.bind(indexes[:min(perStep, len(indexes))], s.PipelineBestEffort); err != nil {
			if ChannelRefused(err) {
				b.Known.Clear()
				s.logger.Warn("ladder: renewing the ladder's bindings failed", WithHelp(setup, s.LogAttributes("error", err)...)...)
			}
			return
		}
		took = min(time.Since(began), s.config.SetupTimeout) // an alarm can block a step for hours
	}
}

// unbound returns the indexes that are not bound yet, and for which include returns true.
func (b *Bindings) unbound(include func(int) bool) (indexes []int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, bound := range b.bound {
		if !bound && include(i) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func (b *Bindings) bind(indexes []int, pipeline func(context.Context, ...Request) error) error {
	var requests []Request
	for _, i := range indexes {
		requests = append(requests, b.Requests[i])
	}
	if err := pipeline(context.Background(), requests...); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, i := range indexes {
		b.bound[i] = true
		b.Known.Add(i)
	}
	return nil
}

// ProbeWrites repeats a binding, if it is known. If writes hang, the result is a channel that is
// closed when they resume. Otherwise it is nil, and the caller must bind as usual.
func (s *Session) ProbeWrites(ctx context.Context, binding Request, known bool) (resumed <-chan struct{}) {
	if !known || !version.Before(s.Version(), 4, 2, 0) {
		return nil
	}
	if resumed := s.hangingProbe(); resumed != nil {
		return resumed
	}
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		stopTimeout := s.WatchCall(writeProbe)
		defer stopTimeout()
		_ = s.PipelineBestEffort(ctx, binding) // the caller binds again, and then gets the error
	}()
	select {
	case <-answered:
	case <-time.After(min(probeTimeout, s.config.SetupTimeout/2)):
		if alarm, _ := s.Blocked(); alarm == nil && s.hangingProbe() == nil {
			s.lateProbe.Store(&answered)
			s.logger.Warn("ladder: the broker does not answer a binding, so messages rely on earlier bindings; a node may be down", s.LogAttributes()...)
		}
	}
	return s.hangingProbe()
}

// hangingProbe is like ProbeWrites, but only looks at the earlier probes.
func (s *Session) hangingProbe() (resumed <-chan struct{}) {
	if answered := s.lateProbe.Load(); answered != nil && !isClosed(*answered) {
		return *answered
	}
	return nil
}
