package overview

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A Queue is a consumer's queue, with what the broker's statistics and the journal know about it.
type Queue struct {
	ops.ConsumerQueue
	Hold     *ops.Hold
	Stats    *ops.Backlog // recent lengths and rates, or nil if the broker has no statistics
	Retrying int
	HeldKeys int
	Keys     []ops.HeldKey // the held-back customer keys that the journal names
	Busy     ops.BusyKeys
	Limited  ops.BusyKeys // the customer keys at their limit
	Failed   *int64
	now      time.Time
}

const (
	// maxStatsQueues limits the queues whose statistics are fetched from the management API. The
	// fullest queues are chosen.
	maxStatsQueues = 100
	// A queue with at least backlogThreshold ready messages is shown as having a backlog.
	backlogThreshold = 20
)

// ReadStats returns the recent lengths and rates of the consumers' queues and their failed queues,
// by queue name. It needs the management API.
func ReadStats(ctx context.Context, o *ops.Operator, report *ops.Report, age time.Duration) (map[string]ops.Backlog, error) {
	var names []string
	longestFirst := func(a, b ops.ConsumerQueue) int { return cmp.Compare(length(b), length(a)) }
	queues := slices.SortedStableFunc(slices.Values(report.Queues), longestFirst)
	for _, q := range queues[:min(len(queues), maxStatsQueues)] {
		names = append(names, q.Queue)
	}
	mostFailedFirst := func(a, b ops.FailedQueue) int {
		return cmp.Compare(b.Ready+b.Unacknowledged, a.Ready+a.Unacknowledged)
	}
	failed := slices.SortedStableFunc(slices.Values(report.FailedQueues), mostFailedFirst)
	for _, q := range failed[:min(len(failed), maxStatsQueues)] {
		if q.Ready+q.Unacknowledged > 0 {
			names = append(names, q.Queue)
		}
	}
	return o.Backlogs(ctx, age, names...)
}

func length(q ops.ConsumerQueue) int64 {
	return optional.OrZero(q.Ready) + optional.OrZero(q.Unacknowledged)
}

func newQueues(report *ops.Report, d *Journal, stats map[string]ops.Backlog) (all []Queue) {
	failed := map[string]*int64{}
	for _, q := range report.FailedQueues {
		if !slices.Contains(report.Uncounted, q.Queue) {
			failed[q.Queue] = new(q.Ready + q.Unacknowledged)
		}
	}
	queues := report.Queues
	if queues == nil && d != nil { // without the management API, only the journal knows queues
		for _, name := range d.queueNames() {
			queues = append(queues, ops.ConsumerQueue{Queue: name})
		}
	}
	for _, q := range queues {
		row := Queue{ConsumerQueue: q, Failed: failed[ladder.FailedQueue(q.Queue)], now: report.Taken}
		if b, ok := stats[q.Queue]; ok {
			row.Stats = &b
		}
		if d != nil {
			row.Retrying = d.retriesByQueue[q.Queue]
			row.HeldKeys = d.heldKeysByQueue[q.Queue]
			row.Keys = d.keysByQueue[q.Queue]
			row.Busy = d.busyByQueue[q.Queue]
			row.Limited = d.limitedByQueue[q.Queue]
			if i := slices.IndexFunc(d.holds, func(h ops.Hold) bool { return h.Queue == q.Queue }); i >= 0 {
				row.Hold = &d.holds[i]
			}
		}
		all = append(all, row)
	}
	return all
}

// A State says whether a queue's messages are being handled. Class is "good", "note", "warn" or
// "bad".
type State struct{ Name, Class, Detail string }

// State returns the queue's state.
func (q Queue) State() State {
	switch {
	case q.Paused && optional.OrZero(q.Consumers) > 0:
		return State{"paused", "warn", "but " + humanize.Count(int(*q.Consumers), "consumer") + " still at work"}
	case q.Paused && optional.OrZero(q.Unacknowledged) > 0:
		return State{"paused", "warn", "finishing " + humanize.Count(int(*q.Unacknowledged), "message")}
	case q.Paused:
		return State{"paused", "warn", ""}
	case q.Hold != nil:
		return State{"holding back", "warn", ""}
	case q.Trouble() == NoConsumer:
		return State{"no consumer", "bad", "unless it holds back or waits for its rate"}
	case q.Trouble() == Stalled:
		return State{"stalled", "bad", ""}
	case q.HeldKeys > 0:
		return State{"keys held", "warn", ""}
	case q.Consumers == nil:
		return State{"unknown", "note", ""}
	case *q.Consumers > 0 || q.isAcknowledging():
		return State{"running", "good", ""}
	}
	return State{"no consumer", "note", ""}
}

// A Trouble says why a queue needs attention. Its text is a code in the JSON of `ladder status`.
type Trouble string

// A queue stands still in the first three cases.
const (
	HoldingBack   Trouble = "holding-back"
	NoConsumer    Trouble = "no-consumer"
	Stalled       Trouble = "stalled" // it has consumers, but they acknowledge nothing
	FallingBehind Trouble = "falling-behind"
	Backlog       Trouble = "backlog" // it does not shrink, or its trend is unknown
	CatchingUp    Trouble = "catching-up"
)

// Trouble returns why the queue needs attention, or "". A pause doesn't count, because it is a
// finding.
func (q Queue) Trouble() Trouble {
	ready := optional.OrZero(q.Ready)
	hasNoConsumer := q.Consumers != nil && *q.Consumers == 0
	switch {
	case q.Paused:
		return ""
	case q.Hold != nil:
		return HoldingBack
	// With a low rate limit, consumers unsubscribe between messages. So a queue counts as running
	// whenever messages are leaving it, even if it has no consumer right now.
	case ready > 0 && hasNoConsumer && !q.isAcknowledging():
		return NoConsumer
	case q.isStalled():
		return Stalled
	case q.IsGrowing():
		return FallingBehind
	case !q.DrainedAt().IsZero():
		return CatchingUp
	case q.HasBacklog():
		return Backlog
	case q.Stats == nil && ready >= backlogThreshold:
		return Backlog
	}
	return ""
}

func (q Queue) isAcknowledging() bool { return q.Stats != nil && q.Stats.Out > 0 }

// isStalled reports whether consumers have finished nothing for five minutes. A shorter time proves
// little, because jobs can be long, and jobs that start together also end together.
func (q Queue) isStalled() bool { return q.isQuietFor(5*time.Minute) && !q.Stats.OutUnknown }

// isQuietFor reports whether the queue has had messages for the time d, and none was seen to leave.
func (q Queue) isQuietFor(d time.Duration) bool {
	if q.Stats == nil || q.Stats.Step == 0 || q.isAcknowledging() || length(q.ConsumerQueue) == 0 {
		return false
	}
	steps := max(1, int(d/q.Stats.Step))
	first := len(q.Stats.Lengths) - 1 - steps
	if first < 0 || q.Stats.Lengths[first] <= 0 {
		return false
	}
	since := q.Stats.From.Add(time.Duration(first) * q.Stats.Step)
	neverShrank := slices.IsSorted(q.Stats.Lengths[first:])
	return neverShrank && !q.Stats.LastOut.After(since)
}

// StandsStill reports whether the queue's messages are not being handled, although it isn't paused.
func (q Queue) StandsStill() bool {
	return slices.Contains([]Trouble{HoldingBack, NoConsumer, Stalled}, q.Trouble())
}

// WhyItStandsStill describes the troubles [NoConsumer] and [Stalled] in a sentence.
func (q Queue) WhyItStandsStill() string {
	messages := humanize.Count(int(length(q.ConsumerQueue)), "message")
	if q.Trouble() == NoConsumer {
		return "It has " + messages + " and no consumer."
	}
	return "It has " + messages + ", and its consumers have finished none in the last five minutes."
}

// Deferred returns the number of messages that wait in the ladder because their customer keys are
// busy or at their limit.
func (q Queue) Deferred() int { return q.Busy.Waiting + q.Limited.Waiting }

// DescribeWaitingKeys returns a sentence for each queue with busy customer keys, and then for each
// with keys at their limit. A sentence names up to most keys.
func DescribeWaitingKeys(j *ops.Journal, q ops.Query, most int) (sentences []string) {
	busy := j.BusyKeys(q)
	for _, queue := range slices.Sorted(maps.Keys(busy)) {
		sentences = append(sentences, describeBusyKeys(queue, busy[queue], most))
	}
	limited := j.LimitedKeys(q)
	for _, queue := range slices.Sorted(maps.Keys(limited)) {
		sentences = append(sentences, describeLimitedKeys(queue, limited[queue], most))
	}
	return sentences
}

func describeBusyKeys(queue string, b ops.BusyKeys, most int) string {
	keys := humanize.Count(len(b.Keys)+b.MoreKeys, "busy key")
	return fmt.Sprintf("%s has %s, %s.", queue, keys, describeWaiting(b, most))
}

func describeLimitedKeys(queue string, b ops.BusyKeys, most int) string {
	keys := "1 key at its limit"
	if n := len(b.Keys) + b.MoreKeys; n != 1 {
		keys = humanize.Number(n) + " keys at their limit"
	}
	return fmt.Sprintf("%s has %s, %s.", queue, keys, describeWaiting(b, most))
}

func describeWaiting(b ops.BusyKeys, most int) string {
	var named []string
	for _, k := range b.Keys[:min(len(b.Keys), most)] {
		named = append(named, fmt.Sprintf("%s (%s)", QuoteKey(k.Key), humanize.Number(k.Waiting)))
	}
	list := ListKeys(named, len(b.Keys)+b.MoreKeys)
	return fmt.Sprintf("with about %s waiting in the ladder: %s", humanize.Count(b.Waiting, "message"), list)
}

// urgency is a sort key that is higher for queues that need attention. Its second element orders
// queues of the same kind.
func (q Queue) urgency() []int64 {
	switch {
	case q.StandsStill():
		return []int64{5, optional.OrZero(q.Ready)}
	case q.Trouble() == CatchingUp:
		return []int64{2, optional.OrZero(q.Ready)}
	case q.Paused || q.Trouble() != "":
		return []int64{4, optional.OrZero(q.Ready)}
	case q.HeldKeys > 0:
		return []int64{3}
	case q.Deferred() > 0:
		return []int64{2, int64(q.Deferred())}
	case q.Retrying > 0 || optional.OrZero(q.Failed) > 0:
		return []int64{1, int64(q.Retrying) + optional.OrZero(q.Failed)}
	case q.Delayed > 0:
		return []int64{0, q.Delayed}
	}
	return nil
}

// HasBacklog reports whether so many messages are ready that their trend matters. Less than five
// seconds of work is only a burst.
func (q Queue) HasBacklog() bool {
	return q.Stats != nil && float64(optional.OrZero(q.Ready)) >= max(backlogThreshold, 5*q.Stats.Out)
}

// IsGrowing reports whether the queue has a backlog that grows.
func (q Queue) IsGrowing() bool { return q.HasBacklog() && q.Stats.Growth > 0 }

// DrainedAt estimates when the backlog will be gone at the current rates. It returns the zero time
// if there is no shrinking backlog, if consumption has stopped, or if the estimate is over 30 days.
func (q Queue) DrainedAt() time.Time {
	if !q.HasBacklog() || q.Stats.Growth >= 0 || q.Paused || q.Hold != nil {
		return time.Time{}
	}
	seconds := float64(*q.Ready) / -q.Stats.Growth
	if seconds > (30 * 24 * time.Hour).Seconds() {
		return time.Time{}
	}
	return q.now.Add(time.Duration(math.Ceil(seconds)) * time.Second)
}
