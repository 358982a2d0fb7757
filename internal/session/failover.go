package session

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A node that has lost its peers keeps its clients, accepts new ones, and answers heartbeats and
// reads. Only writes hang. This file ends a session whose calls get no answer, and makes the next
// sessions prefer other nodes.

const (
	// failoverTimeout is how long an idle session waits for an answer if it could try another node.
	// During an election, writes on healthy nodes took up to 11 seconds, and some got no answer.
	failoverTimeout = 12 * time.Second
	// A session is not idle if it has received a part of a message within idleTime.
	idleTime = 10 * time.Second
	// unresponsiveTTL is how long a URL stays in Config.Unresponsive.
	unresponsiveTTL = 5 * time.Minute
)

// Leave is like Drop, for a node that does not answer. Its URL is tried last for a while.
func (s *Session) Leave(reason error) {
	s.config.Unresponsive.Add(unresponsiveTTL, s.url)
	s.Drop(reason)
}

// KeepWhile registers a function that reports whether the session does useful work, which a
// reconnect would interrupt. The function must not block.
func (s *Session) KeepWhile(needed func() bool) (unregister func()) {
	s.needs.Store(&needed, nil)
	return func() { s.needs.Delete(&needed) }
}

// Idle reports whether no messages arrive, and all functions given to KeepWhile return false.
func (s *Session) Idle() bool {
	for key := range s.needs.Range {
		if needed, _ := key.(*func() bool); (*needed)() {
			return false
		}
	}
	return time.Since(time.Unix(0, s.frames.lastContentAt.Load())) > idleTime
}

// watchForFailover applies failoverTimeout to a call, or more if SetupTimeout was raised. A session
// is exempt if no responsive node was left at its dial, so programs get started if all are busy.
func (s *Session) watchForFailover() (answered func()) {
	if !s.mayFailOver {
		return func() {}
	}
	// A starting consumer has waited for its publishing connection, which may have left this node.
	if !s.hasCalled.Swap(true) && s.config.Unresponsive.Has(s.url) && s.Idle() {
		s.Drop(errors.New("the node has not answered another connection"))
	}
	return s.LeaveIfIdleAfter(max(failoverTimeout, s.config.SetupTimeout/5*2))
}

// causedFailover reports whether ctx is that of the first overdue call to fail when the session left
// its node. Blaming all of them would make each consumer on a bad node open its own connection.
func (s *Session) causedFailover(ctx context.Context, began time.Time) bool {
	left := s.mayFailOver && s.Closed() && s.config.Unresponsive.Has(s.url)
	if left && ctx.Done() != nil && time.Since(began) >= failoverTimeout {
		s.overdue.CompareAndSwap(nil, ctx.Done())
	}
	return s.overdue.Load() == ctx.Done() // also for later calls, because callers ignore some errors
}

// LeaveIfIdleAfter watches a call to the broker. Unless answered() is called within the timeout, it
// calls Leave as soon as the session is idle. If an alarm blocks the connection at that time, the
// timeout starts over after the alarm.
func (s *Session) LeaveIfIdleAfter(timeout time.Duration) (answered func()) {
	done := make(chan struct{})
	go func() {
		for wait := timeout; ; {
			select {
			case <-done:
				return
			case <-time.After(wait):
			}
			switch until, _ := s.Blocked(); {
			case until != nil:
				<-until
				wait = timeout
			case !s.Idle():
				wait = time.Second
			default:
				s.Leave(fmt.Errorf("a call has got no answer for %v: the node is overloaded, or cut off from its cluster", timeout))
				return
			}
		}
	}()
	return func() { close(done) }
}
