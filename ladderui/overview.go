package ladderui

import (
	"fmt"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

const (
	maxOverviewReasons  = 50
	maxOverviewFindings = 5
)

// An overviewPage is the upper part of the overview, down to the tiles. It is sent to the browser
// before the failed and parking queues are scanned.
//
// The overview consists of one inspection and of cached totals, so that large backlogs don't slow
// it down. The inspection has one time budget, because separate timeouts would add up.
type overviewPage struct {
	*dashboard
	Findings findingsPage
	Notes    []string // the findings that are not problems
	Healthy  bool
	// NoManagementAPI is true if the management API is not configured or has failed. APIUnreachable
	// is true only in the second case.
	NoManagementAPI, APIUnreachable bool
}

// A reasonsSection is the lower part of the overview. It shows why messages failed or were parked.
type reasonsSection struct {
	Reasons reasonTable
	Stale   staleGroups // of the failed queues
	// ReadAt is when this replica last grouped the failed messages, and zero if it never has. It is
	// nil if there are no failed messages.
	ReadAt *time.Time
	// Board is shown below the reasons. It is nil if the page has written it already.
	Board *dashboard
	// Failed lists the first few failed queues whose messages Reasons does not count in full, for
	// example because the queue is too large to scan. MoreFailed counts the rest of those queues.
	Failed     []groupedQueue
	MoreFailed int
	Parked     []groupedQueue
	Unseen     []string
}

// showOverview shows the findings, totals, queues and failure reasons.
func (h *handler) showOverview(r *request) (any, error) {
	waitForExtras := h.startLoadingExtras(r.Context(), optionalDataTimeout)
	out, stopCounting := h.newOverviewWriter(r, waitForExtras)
	report, findings, err := h.inspect(r)
	stopCounting()
	if err == nil && hasFinding(report, ops.LadderMissing) {
		err = errNoLadder(report)
	}
	if err != nil {
		return nil, err
	}
	page := overviewPage{dashboard: h.newDashboard(r, report, waitForExtras, ""), Findings: findings.forOverview(maxOverviewFindings)}
	page.Notes = overview.FindingNotes(report)
	unseen := slices.Clone(report.Unseen)
	if i := slices.Index(unseen, outageUnchecked); i >= 0 { // a load may find a problem, so say this at the top
		page.Notes = append(page.Notes, "Could not check: "+outageUnchecked)
		unseen = slices.Delete(unseen, i, i+1)
	}
	page.NoManagementAPI = report.FailedQueues == nil
	page.APIUnreachable = hasFinding(report, ops.ManagementUnreachable)
	nothingFound := !findings.hasProblems() && report.Stranded == ""
	page.Healthy = nothingFound && page.IsHealthy() && !page.HasRetries
	out.writeTop(page)
	why := h.newReasonsSection(r, report, page.dashboard, h.queues(report, r.mayChange))
	if !out.isSentAhead {
		why.Board = page.dashboard
	}
	why.Unseen = unseen
	if h.Timers == nil {
		why.Unseen = append(why.Unseen, "timers, because this page has no database")
	}
	return why, nil
}

// newReasonsSection groups the messages of the queues, and adds the retries and failed attempts
// that the journal has recorded.
func (h *handler) newReasonsSection(r *request, report *ops.Report, b *dashboard, queues []queue) (page reasonsSection) {
	for _, g := range h.groupQueues(r, queues, b.stats) {
		if g.Queue.ParkingLadder != nil {
			g.addBindingHints(report)
			page.Parked = append(page.Parked, g)
		} else {
			page.Failed = append(page.Failed, g)
		}
	}
	failed := groupsByQueue(page.Failed)
	all := overview.Reasons(b.Journal, b.Period.start(time.Now()), failed, report.Queues)
	all = slices.DeleteFunc(all, func(r *overview.Reason) bool { return !b.Includes(r.Queue) })
	page.Stale = findStaleGroups(page.Failed...)
	page.ReadAt = h.groupingTime(r, b.OnlyQueue, page.Failed)
	page.Reasons = newReasonTable(all, maxOverviewReasons, b.Journal, failed, b.Period)
	page.Reasons.HasFailedColumn = report.FailedQueues != nil
	incomplete := slices.DeleteFunc(page.Failed, func(g groupedQueue) bool {
		isComplete := !g.Ungrouped() && g.Queue.Unacked == 0
		return isComplete || g.NeedsScan // Stale names the latter
	})
	page.Failed = incomplete[:min(len(incomplete), maxOverviewFindings)]
	page.MoreFailed = max(0, len(incomplete)-maxOverviewFindings)
	return page
}

func groupsByQueue(queues []groupedQueue) map[string][]overview.Group {
	all := map[string][]overview.Group{}
	for _, q := range queues {
		if q.Ungrouped() {
			all[q.Queue.Name] = nil
		}
		for _, g := range q.Groups {
			all[q.Queue.Name] = append(all[q.Queue.Name], g.Group)
		}
	}
	return all
}

func errNoLadder(report *ops.Report) error {
	err := fmt.Errorf("there is no ladder %s in virtual host %q: check its name, unit and levels", report.Ladder, report.VHost)
	if n := report.Stopped; n != nil && *n > 0 {
		err = fmt.Errorf("%w. It has left %s behind: see Findings", err, humanize.Count(int(*n), "stopped message"))
	}
	for _, sibling := range report.Siblings {
		err = fmt.Errorf("%w. There is %s, with %s parked: see %s", err, sibling.Name, humanize.Optional(sibling.Parking.Ready),
			commandline.CompleteExplicitly("`ladder ui`", sibling.Ladder))
	}
	return err
}

// A queuePage is the overview of one consumer's queue, with a form to pause the queue.
type queuePage struct {
	*dashboard
	Tabs  []tab
	Queue queueRow
}

func (h *handler) showQueue(r *request) (any, error) {
	name := r.FormValue("name")
	waitForExtras := h.startLoadingExtras(r.Context(), optionalDataTimeout)
	report, err := h.queueCountsForPage(r)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(report.Queues, func(q ops.ConsumerQueue) bool { return q.Queue == name }) {
		return nil, fmt.Errorf("there is no queue %.300q that is bound in this ladder, or the management API does not show it", name)
	}
	b := h.newDashboard(r, report, waitForExtras, name)
	r.write("one queue", queuePage{b, b.Period.tabs("queue", "name", name), b.Rows[0]})
	own := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.Name != ladder.FailedQueue(name) })
	return h.newReasonsSection(r, report, b, own), nil
}
