// Package poison decides what to do with messages that are interrupted again and again. It finds a
// message that kills the process, and keeps all others from their queue's delivery limit. It does
// no I/O.
//
// A quorum queue counts a crash against every message that the process had received. A message with
// a high count is therefore replaced by a copy, which has no count, and is marked as a suspect. A
// process runs one suspect at a time, and the others wait in the ladder. Further crashes thus raise
// the count of only one suspect, which then runs alone, and fails if the crashes go on.
//
// A dying process can still receive other suspects, whose counts then rise too. A copy therefore
// starts without a count, and a suspect fails only if several processes in a row have kept it.
//
// A message causes more crashes before it fails if connections are lost meanwhile. Before RabbitMQ
// 4.3, it also does if a replica holds back or waits for its RateLimit. On those versions, a tool
// that takes a message from the queue and puts it back counts as an interruption too.
package poison

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// DefaultLimit is RabbitMQ's delivery limit since 4.0.
	DefaultLimit = 20
	// suspectCount is the delivery count that makes a suspect, unless the queue's limit is low.
	suspectCount = 5
	// fatalCrashes is how many more crashes fail a suspect, unless the queue's limit is low.
	fatalCrashes = 3
	// For excusePeriod after it has lost a channel, a process takes no delivery count for a crash.
	excusePeriod = 10 * time.Minute
	// Each suspect that is set aside widens the range of their delays by delayStep, so that they
	// return one by one.
	delayStep = 250 * time.Millisecond
	maxDelay  = 30 * time.Second
)

// A Queue has the facts about a queue and its consumer that a Judge needs.
type Queue struct {
	// Limit is the delivery limit in the queue's arguments, or else DefaultLimit.
	Limit int64
	// DeadLetters is true if the queue's owner has chosen Limit, and a dead-letter exchange.
	DeadLetters bool
	// Ordered is true if messages must start one at a time, in the order of the queue.
	Ordered bool
	// Patient is true if the queue is Ordered, and its arguments are known; see patience.go.
	Patient  bool
	Prefetch int
}

// ResetCount returns the delivery count from which even a message that is not to blame is replaced
// by a copy. Unless the queue is Patient, the count is at most half of DefaultLimit, because a
// policy can lower the limit.
func (q Queue) ResetCount() int64 { return max(min(q.Limit, DefaultLimit)/2, q.patientResetCount(), 1) }

func (q Queue) suspectCount() int64 {
	return max(min(q.ResetCount(), suspectCount), q.patientResetCount()-suspectLead)
}

func (q Queue) fatalCrashes() int64 {
	if q.DeadLetters {
		return max(q.Limit+1-q.suspectCount(), 1) // as many deliveries as the broker would allow
	}
	return min(max(q.Limit-1, 1), fatalCrashes, maxCrashes-q.suspectCount())
}

// maxBlamed returns how many messages can have killed the previous process. They are the first to
// be delivered again. Without this limit, a whole backlog with high counts would run one by one.
func (q Queue) maxBlamed() int {
	if q.Ordered {
		return 1 // the others have not started, and keep their order
	}
	return q.Prefetch
}

// A Message is what a delivery tells about its past.
type Message struct {
	Count   int64 // how often the queue has taken this copy back
	Suspect bool
	// Earlier adds up the counts of earlier copies, which a held claim or a key's limit has kept from
	// their handler. After a crash, the dead process holds that claim, and the next has no share yet.
	Earlier int64
	// InheritsCount is true if Count includes the deliveries of a queue that has given the message up.
	InheritsCount bool
}

// Interruptions returns how many crashes the message may have caused.
func (m Message) Interruptions() int64 { return m.Earlier + m.Count }

// A Suspicion is what a consumer holds against a message. A handler that returns clears the message.
type Suspicion struct {
	Suspect       bool
	Interruptions int64
}

// An Action is what happens to a message.
type Action int

// These are the actions.
const (
	Handle     Action = iota // the message goes to its handler
	SetAside                 // a copy replaces the message, and waits in the ladder
	Fail                     // the message goes to the failed queue
	DeadLetter               // the message goes to the dead-letter exchange of its queue
)

// A Verdict is an action with its arguments.
type Verdict struct {
	Action Action
	// Suspect says whether a copy is a suspect, if it is made before the handler has returned.
	Suspect bool

	Turn  *Turn         // for Handle, if the message is a suspect that must take turns
	First bool          // for Handle: the suspect starts before the other messages
	Alone bool          // for Handle: no other handler runs beside it
	Delay time.Duration // for SetAside
	// After is for SetAside, and can be nil. It is closed when the turn of another suspect ends.
	// Copying should wait for that, because a crash amid the copying doubles the message. If that
	// happened to killers, they could multiply faster than they are found.
	After <-chan struct{}

	// Withdrawn is for Fail and DeadLetter, and can be nil. If it is set while the neighbours of the
	// message arrive, the message is set aside instead.
	Withdrawn *atomic.Bool
	Total     int64 // for Fail and DeadLetter: the least number of the message's interruptions
}

// A Process is the state that consumers share because one crash ends them all. It is safe for
// concurrent use.
type Process struct {
	mu      sync.Mutex
	lastCut time.Time
	turns   []*Turn // of the suspects that the process keeps, by rising count
}

// RecordCut notes that a consumer has lost its channel, and that the process has survived.
func (p *Process) RecordCut(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastCut = now
}

func (p *Process) survivedCut(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return now.Sub(p.lastCut) < excusePeriod
}

// admit gives a suspect a turn. If the suspect must leave, admit returns the last turn of another
// suspect instead. A suspect with a higher count than those that the process has may wait for them,
// so that it keeps its count.
func (p *Process) admit(count int64) (_ *Turn, admitted bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.turns); n > 0 && count <= p.turns[n-1].count {
		return p.turns[n-1], false
	}
	turn := &Turn{process: p, count: count, ended: make(chan struct{})}
	p.turns = append(p.turns, turn)
	return turn, true
}

// A Turn is a suspect's place in the line of a Process.
type Turn struct {
	process *Process
	count   int64
	ended   chan struct{}
}

// HasCome reports whether the suspect is the first in the line.
func (t *Turn) HasCome() bool {
	t.process.mu.Lock()
	defer t.process.mu.Unlock()
	return slices.Index(t.process.turns, t) == 0
}

// End must be called when the suspect is settled, or has lost its channel. Further calls do nothing.
func (t *Turn) End() {
	t.process.mu.Lock()
	defer t.process.mu.Unlock()
	if i := slices.Index(t.process.turns, t); i >= 0 {
		t.process.turns = slices.Delete(t.process.turns, i, i+1)
		close(t.ended)
	}
}

// A Judge decides for the messages of one consumer. It is not safe for concurrent use.
type Judge struct {
	Process *Process

	blamed int           // the messages that may have killed an earlier process
	spread time.Duration // the range of the suspects' delays

	lastTurn *Turn // the last that one of this consumer's suspects has got

	lastFatalAt time.Time    // when a suspect last came with a fatal count
	withdrawn   *atomic.Bool // of the last verdict on such a suspect
}

// Decide returns the verdict on a message that has just been received.
func (j *Judge) Decide(q Queue, m Message, now time.Time) Verdict {
	if !m.Suspect && m.Interruptions() < q.suspectCount() {
		return Verdict{Action: Handle}
	}
	// An owner's limit counts lost connections too.
	excused := !q.DeadLetters && j.Process.survivedCut(now)
	if m.Suspect {
		return j.decideSuspect(q, m.Interruptions(), excused, now)
	}
	switch {
	case m.InheritsCount:
		return Verdict{Action: SetAside}
	case !excused && j.blamed < q.maxBlamed():
		j.blamed++
		return j.setAside()
	case m.Count >= q.ResetCount():
		return Verdict{Action: SetAside}
	default:
		return Verdict{Action: Handle}
	}
}

func (j *Judge) decideSuspect(q Queue, count int64, excused bool, now time.Time) Verdict {
	interrupted := count > 0
	if interrupted && excused {
		return j.setAside() // the next process would take the count for a crash
	}
	if interrupted {
		j.blamed++
	}
	if count >= q.fatalCrashes() {
		return j.decideFatal(q, count, now)
	}
	foundKiller := j.sawFatalCount(now) && !j.withdrawn.Load()
	if foundKiller && !interrupted {
		// The others need not take turns. If there is a second killer, they are still suspects in
		// the next process.
		return Verdict{Action: Handle, Suspect: true}
	}
	turn, admitted := j.Process.admit(count)
	if !admitted {
		v := j.setAside()
		// The count of an interrupted suspect must not rise further. And a crash gives a waiting
		// suspect the killer's count, which is harmless only behind the killer in the same queue.
		if !interrupted && turn == j.lastTurn {
			v.After = turn.ended
		}
		return v
	}
	j.lastTurn = turn
	// Going first ends the turn sooner, but the crashes would then count against the earlier
	// messages of an ordered queue.
	return Verdict{Action: Handle, Suspect: true, Turn: turn, First: interrupted || !q.Ordered, Alone: interrupted}
}

// decideFatal gives up a suspect, unless others have such a count too. Crashes take only one suspect
// that far, so another program must then have read them all, and put them back.
func (j *Judge) decideFatal(q Queue, count int64, now time.Time) Verdict {
	hasCompany := j.sawFatalCount(now)
	j.lastFatalAt = now
	if hasCompany {
		j.withdrawn.Store(true)
		return j.setAside()
	}
	j.withdrawn = new(atomic.Bool)
	v := Verdict{Action: Fail, Suspect: true, Total: q.suspectCount() + count}
	if count < q.ResetCount() { // otherwise the limit is too near for a wait
		v.Withdrawn = j.withdrawn
	}
	if q.DeadLetters {
		v.Action = DeadLetter
	}
	return v
}

func (j *Judge) sawFatalCount(now time.Time) bool { return now.Sub(j.lastFatalAt) < excusePeriod }

func (j *Judge) setAside() Verdict {
	j.spread = min(j.spread+delayStep, maxDelay)
	return Verdict{Action: SetAside, Suspect: true, Delay: delayStep + rand.N(j.spread)}
}
