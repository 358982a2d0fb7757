package backpressure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops/internal/broker"
)

const (
	// patience is how long consumers have to take a message out of a full queue.
	patience = 30 * time.Second
	// briefPatience applies to a queue without consumers. Programs can poll it, or be reconnecting.
	briefPatience = 2 * time.Second
	// transit is how long a confirmed message counts as being in an entry queue.
	transit = time.Second
	// askAgain is how often the limits and the statistics of a queue are read.
	askAgain = 2 * time.Second
)

// orWaiting ends an error about a queue without consumers.
const orWaiting = " (a consumer that holds back or has a slow RateLimit does not count)"

// An amount is a number of messages with their size.
type amount struct{ messages, bytes int64 }

func (a amount) plus(b amount) amount { return amount{a.messages + b.messages, a.bytes + b.bytes} }

func (a amount) within(b amount) bool { return a.messages <= b.messages && a.bytes <= b.bytes }

// A portion is what was sent to a queue at one time.
type portion struct {
	amount
	at time.Time
}

// A queue is the target of a replay.
type queue struct {
	gate      *Limiter
	name      string
	missing   bool
	limits    limits
	blind     bool      // its policies are unknown
	uncounted bool      // it has no known limit, and cannot be counted
	asked     time.Time // when the management API last answered; can be zero
	reported  *amount   // its ready messages in that answer; can be nil

	// AMQP counts messages but not their bytes, so those are known only for the replay's own.
	reserved   amount    // admitted, and not sent yet
	recent     []portion // sent, and maybe not in the statistics yet
	sinceEmpty amount    // sent since the queue was last seen empty
	emptyAt    time.Time // when that was; can be zero
	consumed   bool      // it has had a consumer since
	total      int64     // messages sent

	used, allowed    amount // at the last measurement
	ready, consumers int
	deepest          int       // the most ready messages that it was seen to hold
	outruns          bool      // its consumers are too slow to wait for, so its growth is checked
	unreached        int       // a length that it has failed to grow to; can be 0
	weighed          bool      // used.bytes is known
	stalled          time.Time // since when it is full and has not shrunk; can be zero
	stalledAt        int       // how many messages it had then
	refusal          error     // why the replay has given up on it
}

// measure finds out how much room the queue has. loads and more are the remaining messages.
func (q *queue) measure(ctx context.Context, loads []Load, more int) error {
	if q.refusal != nil {
		return nil //nolint:nilerr // takes returns the refusal
	}
	if !q.asked.IsZero() && time.Since(q.asked) > askAgain && q.ask(ctx) != nil {
		q.asked, q.reported = time.Time{}, nil // the limits that are known still apply
	}
	if !q.limits.exist() && !q.watchesPolicies() {
		return nil
	}
	if err := q.count(ctx); err != nil {
		return err
	}
	q.estimate()
	rest := amount{messages: int64(more)}
	for _, load := range loads {
		rest = rest.plus(q.limits.size(load))
	}
	rest.bytes += int64(more) * (rest.bytes / int64(len(loads))) // the others may be like these
	q.allowed = amount{q.limits.messages / 2, q.limits.bytes / 2}
	if q.consumers == 0 && q.used.plus(rest).within(q.limits.amount) {
		q.allowed = q.limits.amount
	}
	return nil
}

// count reads the numbers of the queue. If that is impossible, a queue with limits takes no more.
func (q *queue) count(ctx context.Context) error {
	state, err := broker.Count(ctx, q.gate.session, q.name)
	_, refused := broker.Refusal(err)
	switch unknown := refused || errors.Is(err, broker.ErrUncounted); {
	case unknown && q.limits.exist():
		q.refusal = q.full("its messages cannot be counted: " + err.Error())
		return nil
	case unknown:
		q.uncounted = true
		return nil
	case err != nil:
		return err
	}
	if state.Messages < q.stalledAt {
		q.stalled = time.Time{}
	}
	q.ready, q.consumers, q.deepest = state.Messages, state.Consumers, max(q.deepest, state.Messages)
	return nil
}

// estimate sets used. The size of the queue is known if it is empty, if it has only the replay's
// own messages, or if the statistics and those messages account for all that it has.
//
// A count alone does not tell whose messages they are: consumers can have taken the replay's, while
// another publisher has added larger ones.
func (q *queue) estimate() {
	var coming amount
	switch {
	case q.gate.Dry:
		coming = q.sinceEmpty
	case q.gate.Indirect:
		coming = q.sentWithin(transit)
	}
	if q.ready == 0 {
		q.sinceEmpty, q.emptyAt, q.consumed = coming, time.Now(), false
	}
	q.consumed = q.consumed || q.consumers > 0
	q.used, q.weighed = amount{messages: int64(q.ready) + coming.messages}, true
	switch {
	case q.limits.bytes == unlimited:
	case q.ready == 0:
		q.used.bytes = coming.bytes
	case !q.emptyAt.IsZero() && !q.consumed && q.sinceEmpty.messages == int64(q.ready):
		q.used.bytes = q.sinceEmpty.bytes
		if q.reported != nil {
			q.used.bytes = max(q.used.bytes, q.reported.bytes)
		}
	case q.reported == nil, q.consumed && time.Since(q.emptyAt) < broker.StatisticsAge: // they may lack all that it has
		q.weighed = false
	default:
		all := q.reported.plus(q.sentWithin(broker.StatisticsAge))
		q.used.bytes, q.weighed = all.bytes, all.messages >= int64(q.ready)
	}
}

func (q *queue) sentWithin(age time.Duration) (sum amount) {
	for _, p := range q.recent {
		if time.Since(p.at) < age {
			sum = sum.plus(p.amount)
		}
	}
	return sum
}

// takes reports whether a message fits. An error says that waiting is of no use. first is true if the
// replay waits for this message.
func (q *queue) takes(load Load, first bool) (bool, error) {
	size, taken := q.limits.size(load), q.used.plus(q.reserved)
	backlog := q.backlog()
	behind := int64(q.ready)+q.reserved.messages >= backlog
	switch {
	case q.refusal != nil:
		return false, q.refusal
	case !q.limits.exist() && !q.watchesPolicies():
		return true, nil
	case !size.within(q.limits.amount):
		return false, q.full("some messages exceed that by themselves: raise the limit, and replay again")
	case !behind && q.weighed && (taken.messages == 0 || taken.plus(size).within(q.allowed)), q.gate.Dry && q.consumers > 0 && backlog > 0:
		return true, nil
	case !first:
		return false, nil
	case q.stalled.IsZero():
		q.stalled, q.stalledAt = time.Now(), q.ready
	}
	if behind {
		q.refusal = q.giveUpOnBacklog(time.Since(q.stalled))
	} else {
		q.refusal = q.giveUp(time.Since(q.stalled))
	}
	return false, q.refusal
}

// giveUp returns an error if the replay has waited long enough.
func (q *queue) giveUp(waited time.Duration) error {
	state := fmt.Sprintf("holds %d, while a replay leaves half of the room to other publishers", q.used.messages)
	wait := briefPatience
	if !q.weighed {
		state = fmt.Sprintf("holds %d of unknown size", q.used.messages)
		if !q.asked.IsZero() {
			wait = broker.StatisticsAge
		}
	}
	switch {
	case q.consumers > 0 && waited > patience:
		return q.full(fmt.Sprintf("%s. It has not shrunk for %s: replay the rest when it has, or raise the limit", state, patience))
	case q.consumers == 0 && (waited > wait || q.gate.Dry && q.weighed):
		return q.full(state + ". It has no consumer: start one or raise the limit, and replay the rest" + orWaiting)
	}
	return nil
}

func (q *queue) full(reason string) error { return FullError{q.name, q.limits.String(), reason} }

func (q *queue) reserve(load Load) {
	q.reserved, q.stalled = q.reserved.plus(q.limits.size(load)), time.Time{}
}

// sent turns the reserved room into a portion, and returns its number of messages.
func (q *queue) sent() int {
	n := q.reserved.messages
	if n == 0 {
		return 0
	}
	fresh := slices.IndexFunc(q.recent, func(p portion) bool { return time.Since(p.at) < broker.StatisticsAge })
	if fresh < 0 {
		fresh = len(q.recent)
	}
	q.recent = append(q.recent[fresh:], portion{q.reserved, time.Now()})
	q.sinceEmpty, q.reserved, q.total = q.sinceEmpty.plus(q.reserved), amount{}, q.total+n
	return int(n)
}
