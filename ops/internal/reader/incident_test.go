package reader

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
)

// This file draws and plays the incidents that model_test.go judges.

// An action is what the reader's caller does with each message.
type action string

const (
	searching action = "search"
	dropping  action = "drop"
	replaying action = "replay"
)

// A colleague takes messages from the head of the queue while the reader runs.
type colleague string

const (
	nobody  colleague = "nobody"
	holds   colleague = "holds"   // and requeues them later
	removes colleague = "removes" // once
	drains  colleague = "drains"  // each second
	expires colleague = "expires" // like a TTL: it drains, and also drops each requeued message
	replays colleague = "replays" // and they fail again at once
)

// An incident is a reader's task, and all that happens to its queue meanwhile.
type incident struct {
	Queue      queueKind
	PerMessage time.Duration // the network's time for each message

	Action action
	Limit  int           // the most messages that a search wants; 0 means all
	Pace   time.Duration // the caller's time for each message

	Length     int           // the number of old messages
	Spread     time.Duration // they arrived within this time before the start
	TimeHeader string        // the header with a message's time of arrival; "" means none
	Skew       time.Duration // how far that time is ahead of the reader's clock
	OtherClock time.Duration // see Reader.OtherClock
	NotDue     bool          // the first message was parked a day before its due time
	Priorities bool
	Twins      bool // all messages are identical

	FailAgain bool          // replayed messages come back at once
	Trickle   time.Duration // the time between newcomers, which never end; 0 means none
	Burst     int           // newcomers that arrive together
	BurstAt   time.Duration

	Colleague colleague
	Takes     int
	TakesAt   time.Duration
	Holds     time.Duration
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func oneIn(r *rand.Rand, n int) bool { return r.IntN(n) == 0 }

func newIncident(r *rand.Rand) incident {
	const (
		ms = time.Millisecond
		s  = time.Second
	)
	in := incident{
		Queue:      pick(r, quorumOf43, quorumOf43, quorumOf310, classic),
		PerMessage: pick(r, ms/10, ms/10, ms/10, 20*ms, 100*ms),
		Action:     pick(r, searching, dropping, replaying),
		Pace:       pick(r, 0, 10*ms, 200*ms),
		Length:     pick(r, 5, 40, 250, 600),
		Spread:     pick(r, s, time.Minute, 2*time.Hour),
		TimeHeader: pick(r, ladder.HeaderFailureLast, ladder.HeaderFailureLast, wire.HeaderPass),
		NotDue:     oneIn(r, 8),
		Priorities: oneIn(r, 4),
		Twins:      oneIn(r, 8),
		Trickle:    pick(r, 0, 0, 0, s, s/3, s/15, s/60),
		Burst:      pick(r, 0, 0, 1, 2, 30, 400),
		BurstAt:    pick(r, 5*ms, s, 4*s),
		Colleague:  pick(r, nobody, nobody, nobody, nobody, holds, holds, removes, drains, expires, replays),
		Takes:      pick(r, 1, 30, 300),
		TakesAt:    pick(r, ms, s, 3*s),
		Holds:      pick(r, s, 4*s, time.Minute),
	}
	in.FailAgain = in.Action == replaying && oneIn(r, 2)
	if in.Action == searching && oneIn(r, 4) {
		in.Limit = pick(r, 20, 1000)
	}
	if oneIn(r, 2) {
		in.Skew = pick(r, s/5, s, 5*s, time.Minute, time.Hour) * pick[time.Duration](r, 1, -1)
		if oneIn(r, 5) {
			in.TimeHeader = ""
		}
	}
	if in.Action == dropping && oneIn(r, 2) {
		in.OtherClock = pick(r, time.Minute, -time.Minute)
		if in.Skew.Abs() >= time.Minute {
			in.OtherClock = in.Skew
		}
	}
	return in
}

func (in incident) hasRightClock() bool { return in.Skew == 0 && in.TimeHeader != "" }

// knowsRightClock reports whether the reader's clock or its other one agrees with the messages.
func (in incident) knowsRightClock() bool {
	return in.hasRightClock() || (in.Skew == in.OtherClock && in.TimeHeader != "")
}

// timeLimit is far more than any reader needs that does not wait for the end of the newcomers.
func (in incident) timeLimit() time.Duration {
	perMessage := 4*(in.Pace+in.PerMessage) + in.Trickle
	return 10*time.Minute + time.Duration(in.Length+in.Burst)*perMessage
}

// An outcome says how a reader has dealt with an incident.
type outcome struct {
	Endless    bool
	Incomplete bool // the command would exit with 1
	Missed     int  // old messages that the caller wanted, but did not get
	Twice      int  // repeated messages that the caller got
	Newcomers  int  // other messages that the caller got
	Early      int  // those newcomers that arrived within clockTolerance of the start
	AfterEmpty int  // those newcomers that arrived after the reader had found the queue empty
	Taken      int  // old messages that the colleague has taken
	// AddsUp means that as many messages had come as had gone when the queue first became empty.
	AddsUp bool
}

// A play is one run of an incident.
type play struct {
	incident
	random *rand.Rand
	queue  *fakeQueue
	ended  <-chan struct{}
	events sync.WaitGroup
	got    map[int]int // how often the caller got each message, by serial

	// The queue's lock guards the following fields.
	outcome
	delivered     map[int]bool // by serial
	failedAgain   int
	lastOld       int // a serial, like the next two; 0 until it is known
	lastEarly     int
	lastTillEmpty int
}

// run plays the incident on the virtual clock of t.
func (in incident) run(t *testing.T, random *rand.Rand) outcome {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	p := &play{incident: in, random: random, ended: ctx.Done(), got: map[int]int{}, delivered: map[int]bool{}}
	defer p.events.Wait()
	defer cancel()
	p.queue = &fakeQueue{
		kind:          in.Queue,
		perMessage:    in.PerMessage,
		dropsRequeued: in.Colleague == expires,
		onDeliver:     p.onDeliver,
		onEmpty:       p.onEmpty,
	}
	if in.NotDue {
		p.queue.publish(fakeMessage{id: "not due", timeHeader: ladder.HeaderNotBefore, time: time.Now().Add(24 * time.Hour)})
	}
	for left := in.Length; left > 0; left-- {
		p.addNew(in.Spread * time.Duration(left) / time.Duration(in.Length))
	}
	s := p.queue.open(t)

	p.scheduleEvents()
	inTime, stop := context.WithTimeout(ctx, in.timeLimit())
	defer stop()
	incomplete, err := p.read(inTime, s)
	if inTime.Err() == nil {
		require.NoError(t, err)
	}
	var o outcome
	p.queue.update(func() { o = p.count() })
	o.Endless = inTime.Err() != nil
	o.Incomplete = incomplete
	return o
}

// read uses a reader as package ops does.
func (p *play) read(ctx context.Context, s *session.Session) (incomplete bool, err error) {
	r := &Reader{
		Session:         s,
		Queue:           "failed",
		Limit:           p.Limit,
		OnlyDueMessages: true,
		IsClassic:       p.Queue.isClassic,
		OtherClock:      p.OtherClock,
	}
	if p.Limit == 0 {
		r.MaxWait = ContentionTimeout
	}
	defer r.Abandon(ctx)
	if err := r.AwaitOthers(ctx); err != nil {
		return false, err
	}
	err = r.Batches(ctx, func(batch []amqp.Delivery) error {
		for _, raw := range batch {
			if err := p.handle(ctx, r, raw); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		_, err = r.RequeueAndWait(ctx)
	}
	return r.Incomplete(), err
}

func (p *play) handle(ctx context.Context, r *Reader, raw amqp.Delivery) error {
	if err := await.Sleep(ctx, p.Pace+7*time.Nanosecond); err != nil { // see scheduleEvents
		return err
	}
	serial, _ := strconv.Atoi(raw.AppId)
	p.got[serial]++
	if p.Action == searching {
		r.Keep(raw)
		return nil
	}
	if p.Action == replaying {
		r.MarkRepublished(raw)
	}
	if p.FailAgain {
		p.queue.update(func() {
			p.failedAgain++
			p.add(raw.MessageId, raw.Priority, 0)
		})
	}
	return raw.Ack(false)
}

// scheduleEvents starts all that happens beside the reader. The odd microseconds keep events from
// coinciding, so that a seed always has the same outcome.
func (p *play) scheduleEvents() {
	start := p.PerMessage + time.Millisecond // the reader has its first message by then
	p.after(start+clockTolerance+time.Microsecond, func() { p.lastEarly = p.queue.published })
	p.after(start+p.BurstAt+2*time.Microsecond, func() {
		for range p.Burst {
			p.addNew(0)
		}
	})
	if p.Trickle > 0 {
		p.after(start+p.Trickle+3*time.Microsecond, p.trickle)
	}
	if p.Colleague != nobody {
		p.after(start+p.TakesAt+4*time.Microsecond, p.disturb)
	}
}

// after runs an event with the queue's lock, unless the play ends first.
func (p *play) after(wait time.Duration, event func()) {
	p.events.Go(func() {
		select {
		case <-time.After(wait):
			p.queue.update(event)
		case <-p.ended:
		}
	})
}

func (p *play) trickle() {
	p.addNew(0)
	p.after(p.Trickle, p.trickle)
}

func (p *play) disturb() {
	for _, m := range p.queue.take(p.Takes) {
		if m.serial <= p.lastOld {
			p.Taken++
		}
		if p.Colleague == holds {
			p.after(p.Holds, func() { p.queue.requeue(m) })
		}
		if p.Colleague == replays {
			p.add(m.id, m.priority, 0)
		}
	}
	if p.Colleague == drains || p.Colleague == expires {
		p.after(time.Second, p.disturb)
	}
}

func (p *play) addNew(age time.Duration) {
	var id string
	if !p.Twins {
		id = strconv.Itoa(p.queue.published)
	}
	var priority uint8
	if p.Priorities {
		priority = pick[uint8](p.random, 0, explicitZero, 0, 1, 9)
	}
	p.add(id, priority, age)
}

func (p *play) add(id string, priority uint8, age time.Duration) {
	p.queue.publish(fakeMessage{id: id, priority: priority, timeHeader: p.TimeHeader, time: time.Now().Add(p.Skew - age)})
}

func (p *play) onDeliver(m *fakeMessage) {
	if p.lastOld == 0 {
		p.lastOld = p.queue.published
	}
	p.delivered[m.serial] = true
}

func (p *play) onEmpty() {
	if p.lastTillEmpty == 0 {
		p.lastTillEmpty = p.queue.published
		p.AddsUp = p.addsUp()
	}
}

// addsUp reports whether the reader has received as many messages as it expects. The reader need
// not recognize each message that has failed again.
func (p *play) addsUp() bool {
	surplus := len(p.delivered) - p.lastOld
	return surplus >= 0 && surplus <= p.failedAgain
}

// count completes the outcome with the messages that the caller got.
func (p *play) count() outcome {
	o := p.outcome
	o.Missed = p.lastOld
	if p.Limit > 0 {
		o.Missed = min(o.Missed, p.Limit)
	}
	for serial, times := range p.got {
		o.Twice += times - 1
		if serial <= p.lastOld {
			o.Missed--
			continue
		}
		o.Newcomers++
		if p.lastEarly == 0 || serial <= p.lastEarly {
			o.Early++
		}
		if p.lastTillEmpty > 0 && serial > p.lastTillEmpty {
			o.AfterEmpty++
		}
	}
	return o
}
