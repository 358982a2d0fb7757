package overview

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/ops"
)

// concurrentScans is how many queues a search reads at once.
const concurrentScans = 4

// searchQueues searches the failed, parked and stopped messages. If the broker does not answer, it
// returns the error and a gap.
func (s Search) searchQueues(ctx context.Context, progress *searchProgress) (Answer, error) {
	found, err := inside.Of(s.Operator).Inventory(ctx, s.Operator)
	if err != nil {
		return failedInventory(ctx, describeError(err)), err
	}
	report := found.Report
	if report.FailedQueues == nil {
		why := "no queue was read, because only the management API can rule out a delivery limit. " +
			"Check --management-url, or ManagementURL in a program."
		if len(report.Unseen) > 0 {
			why += " Not seen: " + strings.Join(report.Unseen, "; ")
		}
		answer := failedInventory(ctx, why)
		answer.waitingGaps = s.waitingGaps(report)
		return answer, nil
	}
	l := s.Operator.Ladder()
	hasLevel := slices.ContainsFunc(report.Levels, func(level ops.Level) bool { return level.Exists })
	if !hasLevel && len(report.Unseen) == 0 {
		answer := noQueueRead("there is no ladder " + l.String() + ": check its name, unit and levels")
		answer.NotSearched = describeOthers(found.OtherLadders, found.OtherFailedQueues)
		return answer, nil
	}

	scans := s.planScans(report, found.Stopped)
	var refused []Place
	if s.Permit != nil {
		scans, refused = s.permittedScans(scans)
		var cancel context.CancelFunc
		ctx, cancel = deadline.Restart(ctx)
		defer cancel()
	}
	isEmpty := func(scan *queueScan) bool { return found.Empty[scan.Name] && scan.expected == 0 }
	toRead := slices.DeleteFunc(slices.Clone(scans), isEmpty)
	progress.queues.Store(int64(len(scans)))
	progress.done.Add(int64(len(scans) - len(toRead)))
	s.addStatistics(ctx, toRead)
	s.runScans(ctx, toRead, progress)

	answer := Answer{
		Places:      refused,
		NotSearched: describeOthers(found.OtherLadders, found.OtherFailedQueues),
		waitingGaps: s.waitingGaps(report),
	}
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

// failedInventory returns the gap for all queues. The management API's budget ends one second
// before the search's, so that last second counts as out of time.
func failedInventory(ctx context.Context, why string) Answer {
	answer := noQueueRead(why)
	answer.Places[0].OutOfTime = deadline.Remaining(ctx) <= time.Second
	return answer
}

// describeOthers names the ladders and the failed queues that are not searched, because they are
// not known to be ours.
func describeOthers(ladders, failedQueues []string) (sentences []string) {
	if len(ladders) > 0 {
		sentences = append(sentences, "Other ladders were not searched: "+listNames(ladders)+".")
	}
	if len(failedQueues) > 0 {
		sentences = append(sentences, "Failed queues that nothing ties to this ladder were not searched: "+listNames(failedQueues)+
			". If one of them is yours, and no consumer works on it, name it in --failed-queues.")
	}
	return sentences
}

// listNames lists the first names, and counts the others.
func listNames(names []string) string {
	const maxNamed = 5
	return ListKeys(names[:min(len(names), maxNamed)], len(names))
}

// planScans returns a scan for each queue. That includes the queues that seem empty, because
// another reader may have all their messages. The caller skips those that are known to be empty.
func (s Search) planScans(report *ops.Report, stopped *ops.FailedQueue) (scans []*queueScan) {
	add := func(kind PlaceKind, q ops.FailedQueue, commands []string) {
		scans = append(scans, &queueScan{
			Kind:        kind,
			Name:        q.Queue,
			Commands:    commands,
			Limited:     q.Limited,
			filter:      ops.Filter{Text: s.Text},
			expected:    q.Ready + q.Unacknowledged,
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
	progress.isPlanned.Store(true)
	o, closeConnections := inside.Of(s.Operator).ReusingConnections(ctx, s.Operator)
	defer closeConnections()
	slots := make(chan struct{}, concurrentScans)
	group := s.newGroup() // a scan that panics closes its connection, which requeues its messages
	for _, scan := range slices.Concat(full, empty) {
		slots <- struct{}{}
		group.Go("the search", func() {
			defer func() { <-slots }()
			defer progress.done.Add(1)
			if why := s.lockAndScan(ctx, o, scan); why != "" {
				scan.setGap(why)
			}
		}, func(err error) {
			scan.Matches = 0 // the matches so far have no summary
			scan.setGap(describeError(err))
		})
	}
	group.Wait()
}

// lockAndScan returns why the queue was not searched whole, or "".
func (s Search) lockAndScan(ctx context.Context, o *ops.Operator, scan *queueScan) string {
	if scan.isUncounted { // reading could block
		return "the queue has no leader, or does not answer"
	}
	if ctx.Err() != nil {
		scan.OutOfTime = true
		return outOfTime
	}
	if s.LockQueue != nil {
		unlock, err := s.LockQueue(ctx, scan.Name)
		if err != nil {
			return describeError(err)
		}
		defer unlock()
	}
	return scan.run(ctx, o)
}

const outOfTime = "the search ran out of time"
