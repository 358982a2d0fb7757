package gate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"time"
)

// A model is a queue, a ladder and a consumer with keys, in one goroutine on a virtual clock.
type model struct {
	gate                  *Gate
	scheduler             *Scheduler[*message]
	concurrency, prefetch int
	// call returns how long a handler takes, and its error. Any error means unavailable.
	call func(key string) (time.Duration, error)

	began            time.Time
	events           []event // the latest first
	queue            []*message
	running, unacked int

	waits     map[bool][]time.Duration // until the successful call, by message.bystander
	lastEnd   time.Duration            // of a message that is no bystander
	deferrals int
}

type message struct {
	key                 string
	bystander           bool
	sent, deferredUntil time.Time
}

type event struct {
	at  time.Time
	run func()
}

func newKeyedGate(concurrency int) *Gate {
	return New(Config{
		Concurrency: concurrency, Unit: time.Second, Horizon: time.Hour,
		OnTrip: func(Hold) {}, OnExtend: func(Hold) {}, OnReset: func(Hold, time.Duration, string) {},
	})
}

func newModel(prefetch int, call func(key string) (time.Duration, error)) *model {
	const concurrency = 10
	g, random := newKeyedGate(concurrency), rand.New(rand.NewPCG(1, 1))
	g.randomBelow = func(d time.Duration) time.Duration { return time.Duration(random.Int64N(int64(d))) }
	return &model{
		gate: g, scheduler: NewScheduler[*message](g, (prefetch-concurrency)/2), concurrency: concurrency, prefetch: prefetch,
		call: call, began: time.Now(), waits: map[bool][]time.Duration{},
	}
}

func (m *model) after(d time.Duration, run func()) {
	at := time.Now().Add(d)
	i := sort.Search(len(m.events), func(i int) bool { return !m.events[i].at.After(at) })
	m.events = slices.Insert(m.events, i, event{at, run})
}

// send adds messages for several keys in turn.
func (m *model) send(count, keys int) {
	for i := range count {
		m.queue = append(m.queue, &message{key: fmt.Sprint("trouble ", i%keys), sent: time.Now()})
	}
}

// sendBystanders adds ten messages a second for other keys, during the given period.
func (m *model) sendBystanders(from, until time.Duration) {
	for at := until; at > from; at -= 100 * time.Millisecond {
		m.after(at, func() { m.queue = append(m.queue, &message{key: at.String(), bystander: true, sent: time.Now()}) })
	}
}

// run ends when all messages are handled, or at the time limit.
func (m *model) run(limit time.Duration) {
	defer m.gate.Stop()
	for time.Since(m.began) < limit {
		wait, last := m.dispatch(), len(m.events)-1
		switch {
		case last >= 0 && time.Until(m.events[last].at) <= wait:
			e := m.events[last]
			m.events = m.events[:last]
			time.Sleep(time.Until(e.at))
			e.run()
		case wait == UnknownWait:
			return
		default:
			time.Sleep(wait)
		}
	}
}

func (m *model) dispatch() (wait time.Duration) {
	for m.running < m.concurrency {
		switch step := m.scheduler.Next(10 * time.Second); {
		case step.Permit.Deferral() > 0:
			m.deferrals++
			m.republish(step.Message, step.Permit.Deferral())
		case step.CanStart:
			permit, _ := m.gate.Take()
			m.handle(m.scheduler.Start(permit))
		case len(m.queue) > 0 && m.unacked < m.prefetch:
			m.scheduler.Add(m.queue[0].key, m.queue[0].deferredUntil, m.queue[0])
			m.queue = m.queue[1:]
			m.unacked++
		default:
			return step.Wait
		}
	}
	return UnknownWait
}

func (m *model) republish(msg *message, delay time.Duration) {
	const confirmTime = 10 * time.Millisecond
	msg.deferredUntil = time.Now().Add(delay)
	m.after(confirmTime, func() { m.unacked-- })
	m.after((delay + time.Second - 1).Truncate(time.Second), func() { m.queue = append(m.queue, msg) })
}

func (m *model) handle(msg *message, permit Permit) {
	took, err := 200*time.Millisecond, error(nil)
	if !msg.bystander {
		took, err = m.call(msg.key)
	}
	m.running++
	m.after(took, func() {
		defer permit.Release()
		m.running--
		permit.ReportDuration(took, err != nil && took >= time.Second)
		switch {
		case err == nil:
			permit.ReportAvailable()
			m.unacked--
			m.waits[msg.bystander] = append(m.waits[msg.bystander], time.Since(msg.sent)-took)
			if !msg.bystander {
				m.lastEnd = time.Since(m.began)
			}
		case permit.ReportUnavailable(fmt.Sprintf("%p", msg), 0, err):
			m.republish(msg, time.Second)
		default:
			delay, _ := permit.Defer()
			m.deferrals++
			m.republish(msg, delay)
		}
	})
}

// bystandersWait returns a percentile of the bystanders' waits.
func (m *model) bystandersWait(percent int) time.Duration {
	waits := slices.Sorted(slices.Values(m.waits[true]))
	return waits[(len(waits)-1)*percent/100]
}
