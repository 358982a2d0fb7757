// Package overview judges how a ladder is doing: which queues need attention, and why messages
// fail. The page and the command both show its results, so that they agree.
package overview

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// An Overview has the totals and the queues of a ladder. A count is nil if it is unknown.
type Overview struct {
	// OnlyQueue, if set, limits Queues, Ready, Growth, HeldKeys and Busy to one queue.
	OnlyQueue string
	Waiting   Waiting
	Queues    []Queue // those that need attention come first
	HeldKeys  int
	Busy      []string // sentences about the customer keys that are busy or at their limit, which is no problem
	Unbound   []string // a sentence for each queue that is not bound, but has messages or failed ones
	// HasRetries is true if the journal shows a waiting retry. HidesFailures is true if there is no
	// journal, and messages wait that could be retries or held back.
	HasRetries, HidesFailures bool
	// Delayed counts the waiting messages that are not retries. It is an estimate, because the
	// journal is some seconds behind the broker. Without a journal, it includes the retries.
	Delayed int64

	Ready, Failed, Parked *int64
	SomeUncounted         bool // Ready omits a queue whose length is unknown
	// Growth is the total growth of all queues, in messages per second. It is valid only if
	// HasStats is true.
	Growth   float64
	HasStats bool
}

// New combines a report with the journal and the result of [ReadStats], which can both be nil.
func New(report *ops.Report, d *Journal, stats map[string]ops.Backlog, onlyQueue string) *Overview {
	o := &Overview{
		OnlyQueue: onlyQueue,
		Waiting:   NewWaiting(report),
		Failed:    CountFailed(report),
		Parked:    CountParked(report),
	}
	o.Queues = slices.DeleteFunc(newQueues(report, d, stats), func(q Queue) bool { return !o.Includes(q.Queue) })
	slices.SortStableFunc(o.Queues, func(a, b Queue) int { return slices.Compare(b.urgency(), a.urgency()) })
	var ready int64
	for _, q := range o.Queues {
		ready += optional.OrZero(q.Ready)
		o.HeldKeys += q.HeldKeys
		if q.Busy.Waiting > 0 {
			o.Busy = append(o.Busy, describeBusyKeys(q.Queue, q.Busy, MaxNamedKeys))
		}
		if q.Limited.Waiting > 0 {
			o.Busy = append(o.Busy, describeLimitedKeys(q.Queue, q.Limited, MaxNamedKeys))
		}
		if messages := length(q.ConsumerQueue) + q.Delayed; q.Unbound && messages+optional.OrZero(q.Failed) > 0 {
			o.Unbound = append(o.Unbound, q.Queue+" is not bound to the ladder, but has "+humanize.Count(int(messages), "message")+
				", and "+humanize.Optional(q.Failed)+" in its failed queue. Bind it again, or empty and delete it.")
		}
		o.HasRetries = o.HasRetries || q.Retrying > 0
		o.SomeUncounted = o.SomeUncounted || q.Ready == nil
		if q.Stats != nil {
			o.Growth += q.Stats.Growth
			o.HasStats = true
		}
	}
	if report.Queues != nil {
		o.Ready = &ready
	}
	mayHaveHandlers := len(o.Queues) > 0 || report.Queues == nil
	hasJournal := d != nil || report.Journal != nil
	o.HidesFailures = !hasJournal && mayHaveHandlers && report.Waiting+ready > 0
	o.Delayed = report.Waiting
	if d != nil {
		o.Delayed = max(report.Stuck, report.Waiting-int64(d.Retrying-d.Overdue))
	}
	return o
}

// Includes reports whether the overview covers a queue.
func (o *Overview) Includes(queue string) bool { return o.OnlyQueue == "" || o.OnlyQueue == queue }

// Troubled returns the queues that have a [Trouble], the most urgent first.
func (o *Overview) Troubled() []Queue {
	return slices.DeleteFunc(slices.Clone(o.Queues), func(q Queue) bool { return q.Trouble() == "" })
}

// Undecided names the queues whose consumers may hang or may be working, in a line like those of
// [ops.Report].Unseen. It returns "" if there are none.
func (o *Overview) Undecided() string {
	var names []string
	for _, q := range o.Queues {
		if !q.Paused && !q.StandsStill() && q.isQuietFor(30*time.Second) {
			names = append(names, q.Queue)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "whether the consumers of " + strings.Join(names, ", ") + " are working: no message was seen to leave for half a minute or more, " +
		"but jobs can be long, and RabbitMQ does not count the acks of AMQP 1.0"
}

// IsHealthy reports whether nothing needs attention, apart from the report's findings.
func (o *Overview) IsHealthy() bool {
	queueProblems := len(o.Troubled()) + len(o.Unbound) + o.HeldKeys
	failedOrParked := optional.OrZero(o.Failed) + optional.OrZero(o.Parked)
	return queueProblems == 0 && o.Waiting.StuckWarning == "" && failedOrParked == 0
}

// WaitingKeys says which kinds of customer keys o.Busy describes.
func (o *Overview) WaitingKeys() string {
	hasBusy := slices.ContainsFunc(o.Queues, func(q Queue) bool { return q.Busy.Waiting > 0 })
	hasLimited := slices.ContainsFunc(o.Queues, func(q Queue) bool { return q.Limited.Waiting > 0 })
	switch {
	case hasBusy && hasLimited:
		return "keys that are busy or at their limit"
	case hasLimited:
		return "keys at their limit"
	}
	return "busy keys"
}

// Trend describes whether the total of ready messages is rising or falling.
func (o *Overview) Trend() string {
	switch {
	case !o.HasStats:
		return "due, and in their queues"
	case optional.OrZero(o.Ready) < backlogThreshold && o.HeldKeys > 0:
		return "not counting held keys"
	case optional.OrZero(o.Ready) < backlogThreshold && len(o.Busy) > 0:
		return "not counting " + o.WaitingKeys()
	case optional.OrZero(o.Ready) < backlogThreshold:
		return "no backlog"
	case o.Growth > 0:
		return "rising, " + humanize.Rate(o.Growth) + " a second"
	case o.Growth < 0:
		return "falling, " + humanize.Rate(math.Abs(o.Growth)) + " a second"
	}
	return "not changing"
}

// CountFailed returns the number of failed messages, or nil if that is unknown.
func CountFailed(report *ops.Report) *int64 {
	uncounted := func(q ops.FailedQueue) bool { return slices.Contains(report.Uncounted, q.Queue) }
	if report.FailedQueues == nil || slices.ContainsFunc(report.FailedQueues, uncounted) {
		return nil
	}
	var failed int64
	for _, q := range report.FailedQueues {
		failed += q.Ready + q.Unacknowledged
	}
	return &failed
}

// CountParked returns the number of parked messages, or nil if that is unknown.
func CountParked(report *ops.Report) *int64 {
	if report.Parking.Ready == nil {
		return nil
	}
	return new(*report.Parking.Ready + report.Parking.Unacknowledged)
}
