package overview

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

// concurrentScans is how many queues a search reads at once.
const concurrentScans = 4

// searchQueues searches the failed, parked and stopped messages. If the broker does not answer, it
// returns the error and a gap.
func (s Search) searchQueues(ctx context.Context, progress *searchProgress) (Answer, error) {
	found, err := inside.Of(s.Operator).Inventory(ctx, s.Operator)
	if err != nil {
		return noQueueRead(describeError(err)), err
	}
	report := found.Report
	if report.FailedQueues == nil {
		why := "no queue was read, because only the management API can rule out a delivery limit. " +
			"Check --management-url, or ManagementURL in a program."
		if len(report.Unseen) > 0 {
			why += " Not seen: " + strings.Join(report.Unseen, "; ")
		}
		return noQueueRead(why), nil
	}
	l := s.Operator.Ladder()
	hasLevel := slices.ContainsFunc(report.Levels, func(level ops.Level) bool { return level.Exists })
	if !hasLevel && len(report.Unseen) == 0 {
		answer := noQueueRead("there is no ladder " + l.String() + ": check its name, unit and levels")
		answer.NotSearched = describeOthers(found.OtherLadders, found.OtherFailedQueues)
		return answer, nil
	}

	scans := s.planScans(report, found.Stopped)
	s.addStatistics(ctx, scans)
	s.runScans(ctx, scans, progress)

	answer := Answer{NotSearched: describeOthers(found.OtherLadders, found.OtherFailedQueues)}
	for _, scan := range scans {
		if scan.Matches == 0 && scan.isWhole() {
			scan.Commands = nil
		}
		answer.Places = append(answer.Places, scan.Place)
	}
	if found.Stopped == nil && l.StoppedQueue() != "" { // no message has ever been stopped
		answer.Places = append(answer.Places, Place{Kind: StoppedMessages})
	}
	for _, name := range found.WrongNames {
		answer.Places = append(answer.Places, Place{Kind: FailedMessages, Name: name, Gap: name + ": there is no such queue"})
	}
	answer.Places = append(answer.Places, unknownFailedQueues(found.WithoutFailedQueue, scans)...)
	return answer, nil
}

// unknownFailedQueues returns a gap for each of the consumers' queues, unless a scan has read one
// of its failed messages. Nothing else shows to whom a failed queue with another name belongs.
func unknownFailedQueues(queues []string, scans []*queueScan) (gaps []Place) {
	for _, queue := range queues {
		if !slices.ContainsFunc(scans, func(scan *queueScan) bool { return scan.failedIn[queue] }) {
			gap := "the failed messages of " + queue + ": its failed queue is unknown. " +
				"That queue is searched only if you name it in --failed-queues, or in FailedQueues in a program."
			gaps = append(gaps, Place{Kind: FailedMessages, Gap: gap})
		}
	}
	return gaps
}

func noQueueRead(why string) Answer {
	return Answer{Places: []Place{{Kind: AllQueues, Gap: "failed, parked and stopped messages: " + why}}}
}

// describeOthers names the ladders and the failed queues that are not searched, because they are
// not known to be ours.
func describeOthers(ladders, failedQueues []string) (sentences []string) {
	const maxNamed = 5
	list := func(names []string) string { return ListKeys(names[:min(len(names), maxNamed)], len(names)) }
	if len(ladders) > 0 {
		sentences = append(sentences, "Other ladders were not searched: "+list(ladders)+".")
	}
	if len(failedQueues) > 0 {
		sentences = append(sentences, "Failed queues that nothing ties to this ladder were not searched: "+list(failedQueues)+
			". To include one, name it in --failed-queues.")
	}
	return sentences
}

// planScans returns a scan for each queue. That includes the queues that seem empty, because
// another reader may have all their messages.
func (s Search) planScans(report *ops.Report, stopped *ops.FailedQueue) (scans []*queueScan) {
	add := func(kind PlaceKind, q ops.FailedQueue, commands []string) {
		scans = append(scans, &queueScan{
			Place:       Place{Kind: kind, Name: q.Queue, Commands: commands, Limited: q.Limited},
			filter:      ops.Filter{Text: s.Text},
			expected:    q.Ready + q.Unacknowledged,
			mustNotCut:  q.Limited && !version.Before(report.Broker.Version, 4, 3, 0),
			isUncounted: slices.Contains(report.Uncounted, q.Queue),
		})
	}
	isSameQueue := func(a, b ops.FailedQueue) bool { return a.Queue == b.Queue }
	for _, q := range slices.CompactFunc(report.FailedQueues, isSameQueue) {
		add(FailedMessages, q, s.searchCommand("failed list", q.Queue))
	}
	parking := ops.FailedQueue{
		Queue:          report.Parking.Queue,
		Ready:          optional.OrZero(report.Parking.Ready),
		Unacknowledged: report.Parking.Unacknowledged,
		Limited:        report.Parking.Limited,
	}
	add(ParkedMessages, parking, s.searchCommand("parking list", ""))
	if stopped != nil {
		add(StoppedMessages, *stopped, s.searchCommand("stopped list", ""))
	}
	return scans
}

// addStatistics raises the expected lengths to those in the broker's statistics. A classic queue
// does not show a reader that uses basic.get, but its statistics count that reader's messages.
func (s Search) addStatistics(ctx context.Context, scans []*queueScan) {
	var names []string
	for _, scan := range scans {
		names = append(names, scan.Name)
	}
	backlogs, _ := s.Operator.Backlogs(ctx, 5*time.Minute, names...) // the report's counts remain
	for _, scan := range scans {
		if lengths := backlogs[scan.Name].Lengths; len(lengths) > 0 {
			scan.expected = max(scan.expected, lengths[len(lengths)-1])
		}
	}
}

// runScans reads short queues first and empty ones last, so that a search that runs out of time has
// covered as many of the likely places as it could.
func (s Search) runScans(ctx context.Context, scans []*queueScan, progress *searchProgress) {
	var full, empty []*queueScan
	for _, scan := range scans {
		if scan.expected > 0 {
			full = append(full, scan)
		} else {
			empty = append(empty, scan)
		}
	}
	slices.SortStableFunc(full, func(a, b *queueScan) int { return cmp.Compare(a.expected, b.expected) })
	progress.queues.Store(int64(len(scans)))
	progress.isPlanned.Store(true)
	slots := make(chan struct{}, concurrentScans)
	var wg sync.WaitGroup
	for _, scan := range slices.Concat(full, empty) {
		slots <- struct{}{}
		wg.Go(func() {
			if why := s.lockAndScan(ctx, scan); why != "" {
				scan.Gap = scan.Name + ": " + why
			}
			progress.done.Add(1)
			<-slots
		})
	}
	wg.Wait()
}

// lockAndScan returns why the queue was not searched whole, or "".
func (s Search) lockAndScan(ctx context.Context, scan *queueScan) string {
	if scan.isUncounted { // reading could block
		return "the queue has no leader, or does not answer"
	}
	if ctx.Err() != nil {
		return outOfTime
	}
	if s.LockQueue != nil {
		unlock, err := s.LockQueue(ctx, scan.Name)
		if err != nil {
			return describeError(err)
		}
		defer unlock()
	}
	return scan.run(ctx, s.Operator)
}

const outOfTime = "the search ran out of time"

// A queueScan searches one queue.
type queueScan struct {
	Place
	filter      ops.Filter
	expected    int64 // how many messages the queue had a moment ago
	isUncounted bool
	// mustNotCut is true if a lost connection counts against a delivery limit, although a requeue
	// does not. That is so from RabbitMQ 4.3.
	mustNotCut bool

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
		if !q.mustNotCut {
			time.AfterFunc(maxHold, cut)
		}
	}
	wasStopped := false
	o = inside.Of(o).ForSearch(o, onFirstMessage).Until(func() bool {
		wasStopped = reading.Err() != nil
		return wasStopped
	})
	seen, err := q.read(connected, o)
	q.summarize()
	wasCut := err != nil && connected.Err() != nil
	if wasStopped || wasCut {
		return describeStop(seen, ctx.Err() != nil)
	}
	isOptional := q.Kind == ParkedMessages && o.Ladder().Config().Format != ladder.FormatLadder
	if isOptional && errors.Is(err, ladder.ErrTopologyMissing) {
		return "" // the ladders of other libraries need not have a parking queue
	}
	return q.findGap(seen, err)
}

func (q *queueScan) read(ctx context.Context, o *ops.Operator) (ops.Scan, error) {
	q.groups = GroupSet{}
	q.failedIn = map[string]bool{}
	switch q.Kind {
	case ParkedMessages:
		return o.ScanParked(ctx, func(p ops.Parked) bool {
			if q.count(q.filter.CheckParked(p)) {
				q.groups.Add(ParkedMessage(p))
			}
			return true
		})
	case StoppedMessages:
		return o.ScanStopped(ctx, func(m ops.Delayed) bool {
			if q.count(q.filter.CheckDelayed(m)) {
				q.groups.Add(ParkedMessage(ops.Parked{Destination: m.Destination, ToExchange: m.ToExchange}))
			}
			return true
		})
	default:
		return o.ScanFailed(ctx, q.Name, func(d *ladder.Delivery) bool {
			if d.Failure != nil && len(q.failedIn) < MaxGroups {
				q.failedIn[d.Failure.Queue] = true
			}
			if q.count(q.filter.CheckFailed(d)) {
				q.groups.Add(FailedMessage(d))
			}
			return true
		})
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
		return "another reader may have some of its messages"
	case seen.Unread > 0:
		return describeUnread(seen)
	case int64(seen.Read) < q.expected:
		return fmt.Sprintf("it had %s a moment ago, but showed %s. Another reader has the rest, or has just removed them.",
			humanize.Count(int(q.expected), "message"), humanize.Number(seen.Read))
	case q.unsearchable > 0:
		return "it has " + humanize.Count(q.unsearchable, "message") + " with a body that could not be searched"
	}
	return ""
}
