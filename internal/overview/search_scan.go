package overview

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A queueScan searches one queue.
type queueScan struct {
	Place
	filter      ops.Filter
	expected    int64 // how many messages the queue had a moment ago
	isUncounted bool

	groups       GroupSet        // of the matches
	failedIn     map[string]bool // the consumers' queues of all messages that were read, up to MaxGroups
	unsearchable int
}

const (
	// maxHold is the longest time for which a search hides a queue's messages from other readers.
	// A replay waits five seconds for them.
	maxHold = 3 * time.Second
	// requeueTime is the part of maxHold that is left for putting the messages back.
	requeueTime = time.Second
)

// run reads the queue, and returns why it was not searched whole, or "".
//
// When ctx ends or the time is over, run stops reading and requeues the messages. It cuts the
// connection only if that takes too long.
func (q *queueScan) run(ctx context.Context, o *ops.Operator) string {
	connected, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	reading, stopReading := context.WithCancel(ctx)
	defer stopReading()
	stopWatching := context.AfterFunc(ctx, func() { time.AfterFunc(requeueTime, cut) })
	defer stopWatching()
	onFirstMessage := func() {
		time.AfterFunc(maxHold-requeueTime, stopReading)
		time.AfterFunc(maxHold, cut)
	}
	wasStopped := false
	untilStopped := ops.Until(func() bool {
		wasStopped = reading.Err() != nil
		return wasStopped
	})
	seen, err := q.read(connected, inside.Of(o).ForSearch(o, onFirstMessage), untilStopped)
	q.summarize()
	wasCut := err != nil && connected.Err() != nil
	if wasStopped || wasCut {
		q.OutOfTime = ctx.Err() != nil
		return describeStop(seen, q.OutOfTime)
	}
	isOptional := q.Kind == ParkedMessages && o.Ladder().Config().Format != ladder.FormatLadder
	if isOptional && errors.Is(err, ladder.ErrTopologyMissing) {
		return "" // the ladders of other libraries need not have a parking queue
	}
	return q.findGap(seen, err)
}

func (q *queueScan) read(ctx context.Context, o *ops.Operator, until ops.ScanOption) (ops.Scan, error) {
	q.groups = GroupSet{}
	q.failedIn = map[string]bool{}
	switch q.Kind {
	case ParkedMessages:
		return o.ScanParked(ctx, func(p ops.Parked) bool {
			if q.count(q.filter.CheckParked(p)) {
				q.groups.Add(ParkedMessage(p))
			}
			return true
		}, until)
	case StoppedMessages:
		return o.ScanStopped(ctx, func(m ops.Delayed) bool {
			if q.count(q.filter.CheckDelayed(m)) {
				q.groups.Add(ParkedMessage(ops.Parked{Destination: m.Destination, ToExchange: m.ToExchange}))
			}
			return true
		}, until)
	default:
		return o.ScanFailed(ctx, q.Name, func(d *ladder.Delivery) bool {
			if d.Failure != nil && len(q.failedIn) < MaxGroups {
				q.failedIn[d.Failure.Queue] = true
			}
			if q.count(q.filter.CheckFailed(d)) {
				q.groups.Add(FailedMessage(d))
			}
			return true
		}, until)
	}
}

// count counts the result of a filter, and reports whether the message matches.
func (q *queueScan) count(matches bool, err error) bool {
	if err != nil {
		q.unsearchable++
	}
	if matches {
		q.Matches++
	}
	return matches
}

// summarize names the most frequent reason or destination of the matches.
func (q *queueScan) summarize() {
	groups := q.groups.Sorted()
	q.groups = nil
	if len(groups) == 0 {
		return
	}
	number := humanize.Number(q.Matches)
	label := humanize.Shorten(groups[0].Label, maxLabelBytes)
	if q.Kind == FailedMessages {
		queue := cmp.Or(strings.TrimSuffix(q.Name, ladder.FailedQueue("")), q.Name)
		q.Summary = fmt.Sprintf("%s failed in %s: %s%s", number, queue, label, andOthers(len(groups), "reason"))
		return
	}
	if !strings.HasPrefix(label, exchangeLabel) {
		label = "destination " + label
	}
	q.Summary = fmt.Sprintf("%s %s for %s%s", number, q.Kind, label, andOthers(len(groups), "destination"))
}

func describeStop(seen ops.Scan, isOutOfTime bool) string {
	why := "a search holds a queue for at most three seconds"
	if isOutOfTime {
		why = outOfTime
	}
	if seen.Unread == 0 {
		return why
	}
	return describeUnread(seen) + ", because " + why
}

func describeUnread(seen ops.Scan) string {
	return fmt.Sprintf("only %s of its %s messages were read", humanize.Number(seen.Read), humanize.Number(seen.Read+seen.Unread))
}

// findGap returns why a scan that was not stopped may have missed a match, or "".
func (q *queueScan) findGap(seen ops.Scan, err error) string {
	switch {
	case err != nil:
		return describeError(err)
	case seen.Shared:
		return "some of its messages were not found, " + WhyNotFound
	case seen.Unread > 0:
		return describeUnread(seen)
	case seen.Delayed > 0:
		return "it has " + DescribeDelayed(seen.Delayed)
	case int64(seen.Read) < q.expected:
		return fmt.Sprintf("it had %s a moment ago, but showed %s. Another reader, a TTL or a length limit may have taken the rest.",
			humanize.Count(int(q.expected), "message"), humanize.Number(seen.Read))
	case seen.Skipped > 0:
		return "the search " + DescribeSkipped(seen.Skipped)
	case q.unsearchable > 0:
		return "it has " + humanize.Count(q.unsearchable, "message") + " with a body that could not be searched"
	}
	return ""
}
