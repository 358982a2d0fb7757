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
	// pausePollTimeout is how long an idle session waits for the answer to a PausePoll.
	pausePollTimeout = 20 * time.Second
	// maxWriteHang is how long an idle session waits for hanging writes to resume.
	maxWriteHang = 2 * time.Minute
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

// A CallKind decides how long an idle session waits for the answer to a call.
type CallKind int

// The kinds of calls.
const (
	bestEffortCall CallKind = iota // its context never ends
	boundedCall                    // the end of its context drops the session, idle or not
	setupCall                      // a part of a setup, a route's bindings, or a renewal in the background
	PausePoll                      // an idle consumer's poll for a pause
	writeProbe                     // a binding that was made before; see ProbeWrites
)

// idleTimeouts are the times after which an unanswered call ends an idle session. 0 means never.
type idleTimeouts struct {
	always time.Duration
	// withOtherNode applies too, if another responsive node was left when the session dialled. The
	// last node gets more time, so that programs get started if all nodes are busy.
	withOtherNode time.Duration
}

// idleTimeouts returns the timeouts of a call. Keep the table in docs/design.md in step with them.
func (s *Session) idleTimeouts(kind CallKind) idleTimeouts {
	setup := s.config.SetupTimeout
	// These two grow in proportion if SetupTimeout is above its default of 30 seconds.
	failover := max(failoverTimeout, setup/5*2)
	poll := max(pausePollTimeout, setup/3*2)
	switch kind {
	case boundedCall:
		return idleTimeouts{withOtherNode: failover}
	case setupCall:
		return idleTimeouts{always: setup, withOtherNode: failover}
	case PausePoll:
		return idleTimeouts{always: poll}
	case writeProbe:
		return idleTimeouts{always: maxWriteHang}
	default:
		return idleTimeouts{}
	}
}

// WatchCall applies the idleTimeouts to a call to the broker, until answered is called. It can also
// end the session at once; see dropIfUnresponsive.
func (s *Session) WatchCall(kind CallKind) (answered func()) {
	timeouts := s.idleTimeouts(kind)
	done := make(chan struct{})
	if timeouts.always > 0 {
		go s.leaveIfIdleAfter(timeouts.always, done)
	}
	if timeouts.withOtherNode > 0 && s.mayFailOver {
		s.dropIfUnresponsive()
		go s.leaveIfIdleAfter(timeouts.withOtherNode, done)
	}
	return func() { close(done) }
}

// dropIfUnresponsive ends a session before its first call, if its node is known not to answer. A
// starting consumer has waited for its publishing connection, which may have left this node.
func (s *Session) dropIfUnresponsive() {
	isFirstCall := !s.hasCalled.Swap(true)
	if isFirstCall && s.config.Unresponsive.Has(s.url) && s.Idle() {
		s.Drop(errors.New("the node has not answered another connection"))
	}
}

// leaveIfIdleAfter waits until answered is closed. After the timeout, it calls Leave as soon as the
// session is idle. If an alarm blocks the connection at that time, the timeout starts over after
// the alarm.
func (s *Session) leaveIfIdleAfter(timeout time.Duration, answered <-chan struct{}) {
	for wait := timeout; ; {
		select {
		case <-answered:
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
