package ledger

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

const (
	// precision allows for the broker's clock and the ladder's headers, which have whole milliseconds.
	precision = 2 * time.Millisecond
	// latency is how long an idle machine takes from a consumer's decision to its effect.
	latency = 500 * time.Millisecond
	// copiesPerFault is the most duplicates that one fault can explain: the publisher, a level, the
	// entry queue and the consumer can each repeat a message.
	copiesPerFault = 4
	// maxLateness is how late the bystander's messages may be. A blocked level exceeds any limit, so
	// this one can allow for a loaded machine.
	maxLateness = testwait.Limit
)

// check adds the violations that show only in the complete account.
func (a *account) check() {
	for _, planned := range slices.Concat(a.messages, a.repeated) {
		m := a.records[planned.id]
		a.checkCopies(m)
		a.checkNeighbour(m)
		for i, c := range m.calls {
			a.checkStart(m, c)
			a.checkAttempt(m, m.calls[:i], c)
		}
	}
	for _, m := range a.watched {
		a.checkCopies(m)
		a.checkNotStopped(m, m.arrived)
		if by := a.lateness(m); by > maxLateness {
			a.violate(late, m.id, "the bystander waited %v for it", by)
		}
	}
	a.checkKilledScans()
	calls := a.allCalls()
	for _, c := range calls {
		a.checkConcurrency(c, calls)
		a.checkRate(c, calls)
		a.checkHoldingBack(c, calls)
	}
	for k, held := range a.heldKeys {
		if held {
			a.violate(wrongHold, "", "%s has stopped, but its hold of key %q has not ended", k.replica, k.key)
		}
	}
}

// maxCopies allows each killed scan to double a message, because all copies can be in its window.
func (a *account) maxCopies(m *record) int {
	return (1 + copiesPerFault*a.faultsSince(m.published)) << a.killedScans
}

// duplicates counts the surplus copies of all messages.
func (a *account) duplicates() (n int) {
	for _, m := range a.records {
		n += max(len(m.ends), m.atNeighbour, 1) - 1
	}
	return n
}

func (a *account) checkKilledScans() {
	if n := a.duplicates(); a.killedScans > 0 && len(a.faults) == 0 && n > a.killedScans*scanWindow {
		a.violate(multiplied, "", "%d killed scans have caused %d duplicates", a.killedScans, n)
	}
}

// checkNotStopped checks that a message was not stopped when it arrived, unless it can have a copy.
func (a *account) checkNotStopped(m *record, arrived time.Time) {
	for _, s := range m.stopped {
		if s.contains(arrived) && a.maxCopies(m) == 1 {
			a.violate(stopIgnored, m.id, "it arrived %v after it was stopped", arrived.Sub(s.from))
		}
	}
}

func (a *account) checkCopies(m *record) {
	if m.missing() {
		a.violate(lost, m.id, "it was confirmed, but neither handled nor found in a queue")
	}
	if limit := a.maxCopies(m); len(m.ends) > limit {
		a.violate(multiplied, m.id, "it ended as %v, and the limit is %d", m.ends, limit)
	}
}

func (a *account) checkNeighbour(m *record) {
	if a.missingAtNeighbour(m) {
		a.violate(lost, m.id, "it did not reach the neighbour")
	}
	limit := a.maxCopies(m)
	if m.viaExchange {
		limit = 0
	} else if a.has[rejectPublish] && m.sends > 1 {
		// A limit of the library: when a full queue refuses a message, the publisher sends it again to
		// all queues of the destination. The neighbour gets one copy each time.
		limit += m.sends - 1
	}
	if m.atNeighbour > limit {
		a.violate(multiplied, m.id, "the neighbour got it %d times, and the limit is %d", m.atNeighbour, limit)
	}
}

func (a *account) checkDue(m *record, arrived time.Time) {
	if ahead := m.due.Sub(arrived); ahead > precision {
		a.violate(early, m.id, "it arrived %v before it was due", ahead)
	}
}

// lateness returns how long the bystander has waited for a message, or is still waiting. The time
// until the publish was confirmed and the broker was back does not count.
func (a *account) lateness(m *record) time.Duration {
	if !m.confirmed {
		return 0
	}
	return cmp.Or(m.arrived, time.Now()).Sub(slices.MaxFunc([]time.Time{m.due, m.accepted, a.brokerBack}, time.Time.Compare))
}

// pauseInterval is how often the replicas look for a pause. With the default, they would miss most
// of the scenarios' short pauses.
const pauseInterval = 5 * time.Second

func (a *account) checkStart(m *record, c *call) {
	a.checkDue(m, c.from)
	a.checkNotStopped(m, c.from)
	const noticed = 2 * pauseInterval
	for _, p := range a.pauses {
		if m.due.Sub(p.from) > noticed && p.contains(c.from) && a.faultsSince(p.from) == 0 {
			a.violate(pauseIgnored, m.id, "its handler started %v into a pause", c.from.Sub(p.from))
		}
	}
}

// checkAttempt checks that an earlier call explains the attempt and the time of c. Without a fault
// there is one copy of the message, so that must be the previous call.
func (a *account) checkAttempt(m *record, earlier []*call, c *call) {
	faulty := a.maxCopies(m) > 1
	if !faulty && len(earlier) > 0 {
		earlier = earlier[len(earlier)-1:]
	}
	if c.attempt == 1 && (faulty || len(earlier) == 0 || slices.ContainsFunc(m.replays, span{earlier[0].to, c.from}.contains)) {
		return
	}
	explained := false
	for _, cause := range earlier {
		wait, ok := a.leadsTo(cause, c.attempt)
		if ok && (wait == 0 || c.from.Sub(cause.to) >= wait-precision) {
			return
		}
		explained = explained || ok
	}
	if explained {
		a.violate(early, m.id, "attempt %d did not wait for its delay", c.attempt)
	} else {
		a.violate(wrongAttempt, m.id, "no earlier call leads to attempt %d", c.attempt)
	}
}

// leadsTo reports whether the call after c can have the given attempt, and after which wait.
func (a *account) leadsTo(c *call, attempt int) (wait time.Duration, ok bool) {
	if c.result == resultRetryAfter || c.result == resultUnavailableFor {
		wait = requestedWait
	}
	switch {
	case attempt == c.attempt && c.requeued:
		return 0, true
	case attempt == c.attempt:
		return wait, c.result.canKeepAttempt()
	case attempt == c.attempt+1 && c.attempt >= 1 && c.attempt <= len(a.steps):
		return max(wait, a.steps[c.attempt-1]), c.result.canUseAttempt()
	default:
		return 0, false
	}
}

func (a *account) checkConcurrency(c *call, calls []*call) {
	running := 0
	for _, other := range calls {
		if !other.contains(c.from) {
			continue
		}
		if other.replica == c.replica {
			running++
		} else if a.has[singleActive] && a.faultsSince(other.from) == 0 {
			a.violate(tooManyHandlers, "", "%s and %s are both active at %v", c.replica, other.replica, c.from.Sub(a.began))
		}
	}
	if running > a.consumer.Concurrency {
		a.violate(tooManyHandlers, "", "%s runs %d handlers at %v", c.replica, running, c.from.Sub(a.began))
	}
}

func (a *account) checkRate(c *call, calls []*call) {
	rate := a.consumer.RateLimit
	if rate.Messages == 0 {
		return
	}
	const period = 10 * time.Second
	window, started, replicas := span{c.from, c.from.Add(period - latency/5)}, 0, map[string]bool{}
	for _, other := range calls {
		if window.contains(other.from) {
			started++
			replicas[other.replica] = true
		}
	}
	if started > int(period*time.Duration(rate.Messages)/rate.Per)+len(replicas) {
		a.violate(rateExceeded, "", "%d replicas start %d calls from %v on", len(replicas), started, c.from.Sub(a.began))
	}
}

func (a *account) checkHoldingBack(c *call, calls []*call) {
	if c.result != resultUnavailableFor || a.faultsSince(c.from) > 0 {
		return
	}
	wait := span{c.to.Add(latency), c.to.Add(requestedWait)}
	for _, other := range calls {
		if other.replica == c.replica && other.key == c.key && wait.contains(other.from) {
			a.violate(waitIgnored, "", "%s calls its handler at %v", c.replica, other.from.Sub(a.began))
		}
	}
}

// checkKeyHold records the beginning or the end of a key's hold. They must alternate, and only the
// key's own failures may cause a hold.
func (a *account) checkKeyHold(k heldKey, held bool) {
	isCause := func(c *call) bool {
		return c.replica == k.replica && c.key == k.key && (c.result == resultUnavailable || c.result == resultUnavailableFor)
	}
	switch {
	case a.heldKeys[k] == held:
		a.violate(wrongHold, "", "%s reports key %q twice, with held=%v", k.replica, k.key, held)
	case held && !slices.ContainsFunc(a.allCalls(), isCause):
		a.violate(wrongHold, "", "%s holds back key %q, which was never unavailable", k.replica, k.key)
	}
	a.heldKeys[k] = held
}

// checkDelivery checks a message that the handler gets.
func (a *account) checkDelivery(m *record, d *ladder.Delivery) {
	sameContent := string(d.Body) == m.id && d.Headers[kindHeader] == string(m.kind) && keyOf(d) == m.key && d.Priority == m.priority
	sameRoute := d.Destination == destination && (!m.viaExchange || d.Exchange == topicExchange && d.RoutingKey == destination)
	if !sameContent || !sameRoute {
		a.violate(changed, m.id, "the handler got %+v", d)
	}
	// The consumer measures Lateness before it checks the age, so load can't make this fail.
	age := d.NotBefore.Add(d.Lateness).Sub(m.due)
	if a.has[maxAge] && !m.viaExchange && len(m.replays) == 0 && age > a.consumer.MaxAge+latency {
		a.violate(tooOld, m.id, "the handler got it at an age of %v", age)
	}
}

// checkFound checks that a message has a reason to be in a queue.
func (a *account) checkFound(m *record, queue string, d *ladder.Delivery) {
	switch {
	case queue == deadQueue:
		a.checkDeadLetter(m, d.Deaths)
	case queue == failedQueue:
		a.checkFailure(m, d.Failure)
	case queue == workQueue && m.kind == poison: // alone, it keeps its attempts for an hour or more
	case m.missing():
		a.violate(stuck, m.id, "it was left in %s", queue)
	}
}

func (a *account) checkDeadLetter(m *record, deaths []ladder.Death) {
	switch returns := a.stops + len(a.faults); {
	case len(deaths) == 0 || deaths[0].Reason == "rejected":
		a.violate(lost, m.id, "it was dead-lettered, but not by a limit of its queue: %v", deaths)
	case deaths[0].Reason == "delivery_limit" && returns <= maxReturns:
		a.violate(needlessReturn, m.id, "it exceeded the delivery limit after %d stops and faults", returns)
	}
}

func (a *account) checkFailure(m *record, f *ladder.Failure) {
	final := func(c *call) bool {
		return c.result == resultPermanent || c.result.canUseAttempt() && c.attempt > len(a.steps)
	}
	switch {
	case f == nil:
		a.violate(wronglyFailed, m.id, "it has no reason")
	case a.has[maxAge] && strings.HasPrefix(f.Reason, ladder.ErrTooOld.Error()):
		if age := f.Last.Sub(m.due); age < a.consumer.MaxAge-2*precision { // both ends are rounded
			a.violate(wronglyFailed, m.id, "it was too old after %v", age)
		}
	case !slices.ContainsFunc(m.calls, final):
		a.violate(wronglyFailed, m.id, "it has attempts left: %s", f.Reason)
	}
}
