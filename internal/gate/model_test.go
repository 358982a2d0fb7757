//go:build !race

package gate

import (
	"container/heap"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// A model is a queue, a ladder and replicas of a consumer with keys, in one goroutine on a virtual
// clock. The race detector would make it many times slower, so the files that use it are left out
// there. The simulation runs the scheduler with real goroutines.
type model struct {
	replicas              []*replica
	concurrency, prefetch int // of each replica
	random                *rand.Rand
	// call returns how long a handler takes, and its error. Only errDown means unavailable.
	call           func(key string) (time.Duration, error)
	limit          func(key string) Limit // or nil
	bystanderCall  time.Duration
	ladderLateness time.Duration

	began       time.Time
	events      events
	lastEventID int
	queue       []*message
	inLadder    map[*message]bool
	turn        int // the replica that gets the next message, if it has room

	waits     map[bool][]time.Duration // until the successful call, by message.bystander
	lastEnd   time.Duration            // of a message that is no bystander
	calls     []call
	deferrals int
}

type replica struct {
	gate      *Gate
	scheduler *Scheduler[*message]
	delivered []*message // not yet in the scheduler
	unacked   int
	wakeAt    time.Time // when it takes its next step, unless something happens to it before
}

type message struct {
	key                 string
	bystander, hurried  bool
	sent, deferredUntil time.Time
}

// A call is a call of the handler. Its times count from model.began.
type call struct {
	key         string
	from, until time.Duration
}

type event struct {
	at  time.Time
	id  int // orders the events of one instant
	run func()
}

// events is a heap with the earliest event first.
type events []event

func (e *events) Len() int      { return len(*e) }
func (e *events) Swap(i, j int) { (*e)[i], (*e)[j] = (*e)[j], (*e)[i] }
func (e *events) Push(x any)    { *e = append(*e, x.(event)) }

func (e *events) Less(i, j int) bool {
	a, b := &(*e)[i], &(*e)[j]
	return a.at.Before(b.at) || a.at.Equal(b.at) && a.id < b.id
}

func (e *events) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

func newKeyedGate(concurrency int) *Gate {
	return New(Config{
		Concurrency: concurrency, Unit: time.Second, Horizon: time.Hour, SparesAttempts: true,
		OnTrip: func(Hold) {}, OnExtend: func(Hold) {}, OnReset: func(Hold, time.Duration, string) {},
	})
}

func newModel(concurrency, prefetch int, call func(key string) (time.Duration, error)) *model {
	m := &model{
		concurrency: concurrency, prefetch: prefetch, random: rand.New(rand.NewPCG(1, 1)),
		call: call, bystanderCall: 200 * time.Millisecond, began: time.Now(), waits: map[bool][]time.Duration{},
		inLadder: map[*message]bool{},
	}
	m.addReplica()
	return m
}

func (m *model) addReplica() {
	g := newKeyedGate(m.concurrency)
	g.randomBelow = func(d time.Duration) time.Duration { return time.Duration(m.random.Int64N(int64(d))) }
	m.replicas = append(m.replicas, &replica{gate: g, scheduler: NewScheduler[*message](g, (m.prefetch-m.concurrency)/2)})
}

// limitRate shares a rate limit among the present replicas, and gives their messages a maximum age.
func (m *model) limitRate(interval, maxAge time.Duration) {
	for _, r := range m.replicas {
		r.gate.config.MaxAge = maxAge
		r.gate.interval = interval
		r.gate.share.alone = true
		r.gate.SetShare(len(m.replicas), time.Time{}, time.Time{})
	}
}

// limitKeys gives the keys limits, and lets the replicas count each other.
func (m *model) limitKeys(limit func(key string) Limit) {
	m.limit = limit
	m.countReplicas()
}

// countReplicas tells each replica how many there are.
func (m *model) countReplicas() {
	const forever = 1000 * time.Hour
	for _, r := range m.replicas {
		r.gate.SetShare(len(m.replicas), m.began, m.began.Add(forever))
	}
}

// restartReplica replaces the oldest replica, which still finishes its running calls.
func (m *model) restartReplica() {
	old := m.replicas[0]
	old.gate.Stop()
	m.queue, m.replicas = slices.Concat(old.scheduler.TakeAll(), old.delivered, m.queue), m.replicas[1:]
	m.addReplica()
}

func (m *model) now() time.Duration { return time.Since(m.began) }

func (m *model) after(d time.Duration, run func()) {
	m.lastEventID++
	heap.Push(&m.events, event{time.Now().Add(d), m.lastEventID, run})
}

// enqueue adds a message for each of the keys.
func (m *model) enqueue(keys ...string) {
	for _, key := range keys {
		m.queue = append(m.queue, &message{key: key, sent: time.Now()})
	}
}

// send adds messages for several keys in turn.
func (m *model) send(count, keys int) {
	for i := range count {
		m.enqueue(fmt.Sprint("trouble ", i%keys))
	}
}

// sendBystanders adds a message at each interval, for 30 other keys in turn, during the given period.
func (m *model) sendBystanders(from, until, interval time.Duration) {
	for at := from + interval; at <= until; at += interval {
		m.after(at, func() {
			m.queue = append(m.queue, &message{key: fmt.Sprint("bystander ", int(at/interval)%30), bystander: true, sent: time.Now()})
		})
	}
}

// run ends when all messages are handled, or at the time limit.
func (m *model) run(limit time.Duration) {
	defer func() {
		for _, r := range m.replicas {
			r.gate.Stop()
		}
	}()
	for m.now() < limit {
		switch wait := m.dispatch(); {
		case len(m.events) > 0 && time.Until(m.events[0].at) <= wait:
			e := heap.Pop(&m.events).(event)
			time.Sleep(time.Until(e.at))
			e.run()
		case wait == UnknownWait:
			return
		default:
			time.Sleep(wait)
		}
	}
}

// dispatch delivers messages to the replicas in turn, and returns the time until one has more to do.
func (m *model) dispatch() time.Duration {
	for full := 0; len(m.queue) > 0 && full < len(m.replicas); m.turn++ {
		full++
		if r := m.replicas[m.turn%len(m.replicas)]; r.unacked < m.prefetch {
			r.delivered, r.unacked, r.wakeAt = append(r.delivered, m.queue[0]), r.unacked+1, time.Time{}
			m.queue, full = m.queue[1:], 0
		}
	}
	wait := UnknownWait
	for _, r := range m.replicas {
		if !r.wakeAt.After(time.Now()) {
			r.wakeAt = time.Now().Add(min(m.takeSteps(r), time.Hour))
		}
		if r.scheduler.Len() > 0 {
			wait = min(wait, time.Until(r.wakeAt))
		}
	}
	return wait
}

func (m *model) takeSteps(r *replica) (wait time.Duration) {
	for {
		switch step := r.scheduler.Next(10 * time.Second); {
		case step.Action == Defer:
			m.deferMessage(r, step.Message, step.Wait)
		case step.Action == Start:
			if untilPermit := r.gate.State().Wait; untilPermit > 0 {
				return untilPermit
			}
			m.handle(r)
		case step.Action == Receive && len(r.delivered) > 0:
			r.scheduler.Add(m.arrivalOf(r.delivered[0]), r.delivered[0])
			r.delivered = r.delivered[1:]
		default:
			return step.Wait
		}
	}
}

func (m *model) arrivalOf(msg *message) Arrival {
	a := Arrival{Key: msg.key, DeferredUntil: msg.deferredUntil, Hurried: msg.hurried}
	if m.limit != nil {
		a.Limit = m.limit(msg.key)
	}
	return a
}

func (m *model) deferMessage(r *replica, msg *message, delay time.Duration) {
	m.deferrals++
	m.republish(r, msg, delay)
}

func (m *model) republish(r *replica, msg *message, delay time.Duration) {
	const confirmTime = 10 * time.Millisecond
	msg.deferredUntil = time.Now().Add(delay)
	msg.hurried = false
	m.after(confirmTime, func() { r.unacked-- })
	waiting := new(*msg)
	m.inLadder[waiting] = true
	m.after((delay+time.Second-1).Truncate(time.Second)+m.ladderLateness, func() {
		if m.inLadder[waiting] {
			delete(m.inLadder, waiting)
			m.queue = append(m.queue, msg)
		}
	})
}

// takeDeferred removes and returns the messages that wait in the ladder, as an operator's stop
// does.
func (m *model) takeDeferred() []*message {
	defer clear(m.inLadder)
	return slices.Collect(maps.Keys(m.inLadder))
}

func (m *model) handle(r *replica) {
	permit, _ := r.gate.Take()
	msg, permit := r.scheduler.Start(permit)
	took, err := m.bystanderCall, error(nil)
	if !msg.bystander {
		took, err = m.call(msg.key)
	}
	m.calls = append(m.calls, call{msg.key, m.now(), m.now() + took})
	m.after(took, func() {
		defer permit.Release()
		r.wakeAt = time.Time{}
		permit.ReportDuration(took, err != nil && took >= time.Second)
		switch {
		case err == nil:
			permit.ReportAvailable()
			r.unacked--
			m.waits[msg.bystander] = append(m.waits[msg.bystander], time.Since(msg.sent)-took)
			if !msg.bystander {
				m.lastEnd = m.now()
			}
		case !errors.Is(err, errDown):
			permit.ReportAvailable()
			m.republish(r, msg, time.Second)
		case permit.ReportUnavailable(fmt.Sprintf("%p", msg), 0, err):
			m.republish(r, msg, time.Second)
		default:
			delay, _ := permit.Defer()
			m.deferMessage(r, msg, delay)
		}
	})
}

// bystandersWait returns a percentile of the bystanders' waits.
func (m *model) bystandersWait(percent int) time.Duration {
	waits := slices.Sorted(slices.Values(m.waits[true]))
	return waits[(len(waits)-1)*percent/100]
}

// handlerTime returns the time that the calls of one key have used within a period. The empty key
// stands for all keys.
func (m *model) handlerTime(key string, from, until time.Duration) (sum time.Duration) {
	for _, c := range m.calls {
		if key == "" || c.key == key {
			sum += max(min(c.until, until)-max(c.from, from), 0)
		}
	}
	return sum
}

// idleTime returns for how long the handlers that busy keys may use were idle, on average, from
// the given time until the last message was handled.
func (m *model) idleTime(from time.Duration) time.Duration {
	return max(m.lastEnd-from-m.handlerTime("", from, m.lastEnd)/time.Duration(len(m.replicas)*m.replicas[0].gate.keys.share()), 0)
}

// timeWithoutKeys returns how long the same calls would have taken without a pause on all handlers.
func (m *model) timeWithoutKeys() time.Duration {
	return m.handlerTime("", 0, m.lastEnd) / time.Duration(len(m.replicas)*m.concurrency)
}
