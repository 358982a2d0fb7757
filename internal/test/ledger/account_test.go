package ledger

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// recovery is how long a fault can cause duplicates after its last symptom. It is twice the time
// after which the test broker's dead-letter workers send a message again.
const recovery = 20 * time.Second

// An account records what happens in one scenario. While that runs, use it only inside update.
type account struct {
	*scenario

	mu           sync.Mutex
	began        time.Time
	records      map[string]*record // by MessageId
	repeated     []message          // the further messages of a rolling restart
	watched      []*record          // the messages for the bystander, which are not in the scenario
	brokerBack   time.Time          // when the broker's last restart ended
	faults       []span
	pauses       []span
	heldKeys     map[heldKey]bool
	stops        int // of replicas
	heldMessages int // have waited in a holding queue
	killedScans  int // including killed stops; they are not among the faults
	history      []note
	violations   []violation
}

// A record is what happened to one message.
type record struct {
	message
	published, due time.Time
	confirmed      bool
	sends          int // how often the publisher sent it
	calls          []*call
	replays        []time.Time
	stopped        []span   // from StopDelayed to ReplayStopped
	ends           []string // for each copy: endHandled, endDropped, or the queue where it was found
	atNeighbour    int      // how often the neighbour's handler got it

	// These fields are only for the bystander's messages.
	watched           bool
	accepted, arrived time.Time // when it was confirmed or replayed, and when it first arrived
}

const (
	endHandled = "handled"
	endDropped = "dropped"
)

// A call is one call of the handler.
type call struct {
	span
	replica  string
	key      string
	attempt  int
	result   result // empty while the handler runs
	requeued bool   // the consumer returned the message to its queue, whatever the result was
}

type heldKey struct{ replica, key string }

type span struct{ from, to time.Time }

func (s span) contains(t time.Time) bool { return !t.Before(s.from) && t.Before(s.to) }

// A note is a line of the history.
type note struct {
	at   time.Time
	id   string // of its message, or empty if it concerns all
	text string
}

func newAccount(s *scenario) *account {
	a := &account{scenario: s, began: time.Now(), records: map[string]*record{}, heldKeys: map[heldKey]bool{}}
	for _, m := range s.messages {
		a.records[m.id] = &record{message: m}
	}
	return a
}

func (a *account) update(do func(*account)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	do(a)
}

// record returns the record of a message. An unknown MessageId is a violation.
func (a *account) record(id string) *record {
	if m, ok := a.records[id]; ok {
		return m
	}
	a.violate(changed, id, "no message was published with this MessageId")
	return &record{id: id}
}

func (a *account) note(id, format string, args ...any) {
	a.history = append(a.history, note{time.Now(), id, fmt.Sprintf(format, args...)})
}

func (a *account) violate(p problem, id, format string, args ...any) {
	a.violations = append(a.violations, violation{p, id, fmt.Sprintf(format, args...)})
}

// beginFault records a fault of the scenario, and returns its index for endFault.
func (a *account) beginFault() int {
	a.faults = append(a.faults, span{time.Now(), time.Now().AddDate(1, 0, 0)})
	return len(a.faults) - 1
}

func (a *account) endFault(i int) { a.faults[i].to = time.Now() }

// symptom records a sign of a fault, such as a lost connection. It extends a recent fault. Without
// one it is a new fault, because a loaded machine can cause timeouts by itself.
func (a *account) symptom(text string) {
	a.note("", "%s", text)
	now := time.Now()
	i := slices.IndexFunc(a.faults, func(f span) bool { return now.Before(f.to.Add(recovery)) })
	if i < 0 {
		a.violate(unplannedFault, "", "%s", text)
		a.faults = append(a.faults, span{now, now})
	} else if a.faults[i].to.Before(now) {
		a.faults[i].to = now
	}
}

// faultsSince counts the faults that can have had an effect at t or later. Even a much later fault
// can repeat a message, because nothing tells a client when the broker has stored an acknowledgement.
func (a *account) faultsSince(t time.Time) int {
	count := 0
	for _, f := range a.faults {
		if t.Before(f.to.Add(recovery)) {
			count++
		}
	}
	return count
}

// beginStops records when messages were stopped, by their MessageId.
func (a *account) beginStops(times map[string]time.Time) {
	for id, at := range times {
		m := a.record(id)
		m.stopped = append(m.stopped, span{at, at.AddDate(1, 0, 0)})
		a.note(id, "was stopped at %v", at.Sub(a.began))
	}
}

func (a *account) endStop(m *record) {
	a.note(m.id, "is replayed from the stopped queue")
	m.accepted = time.Now()
	if m.isStopped() {
		m.stopped[len(m.stopped)-1].to = m.accepted
	}
}

func (m *record) isStopped() bool {
	return len(m.stopped) > 0 && m.stopped[len(m.stopped)-1].contains(time.Now())
}

// missing reports whether the message was confirmed, and has not reached an end.
func (m *record) missing() bool { return m.confirmed && len(m.ends) == 0 }

func (a *account) missingAtNeighbour(m *record) bool {
	return a.has[neighbour] && m.confirmed && !m.viaExchange && !m.watched && m.atNeighbour == 0
}

func (a *account) allCalls() []*call {
	var calls []*call
	for _, m := range slices.Concat(a.messages, a.repeated) {
		calls = append(calls, a.records[m.id].calls...)
	}
	return calls
}

// historyOf returns the notes about one message and those that concern all. With an empty id it
// returns the whole history.
func (a *account) historyOf(id string) string {
	var text strings.Builder
	for _, n := range a.history {
		if id == "" || n.id == "" || n.id == id {
			fmt.Fprintf(&text, "%8.3f %4s %.300s\n", n.at.Sub(a.began).Seconds(), n.id, n.text)
		}
	}
	return text.String()
}
