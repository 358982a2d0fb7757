package ladderui

import (
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

const (
	reasonsAtHome  = 10
	findingsAtHome = 5
)

// homePage is the upper part of the overview, which is sent before any message is read.
type homePage struct {
	*board
	Tabs     []tab
	Findings findingsPage
	// Calm is true if nothing is wrong.
	Calm bool
	// Unmanaged is true without the management API, and Unreachable if that has failed.
	Unmanaged, Unreachable bool
}

// A whyPage says why messages have failed or are parked.
type whyPage struct {
	Reasons reasons
	// Failed has the first queues whose messages are not all in Reasons, and MoreFailed counts the rest.
	Failed     []grouped
	MoreFailed int
	Parked     []grouped
	Unseen     []string
}

// home shows what is wrong, the numbers, the queues and the reasons, after a repair for a POST.
func (h *handler) home(r *request) (any, error) {
	if r.isPost() {
		r.report(h.repair(r))
	}
	aside := h.lookAside(r.Context(), statusLimit)
	report, findings, err := h.inspect(r)
	if err == nil && has(report, ops.LadderMissing) {
		err = errNoLadder(report)
	}
	if err != nil {
		return nil, err
	}
	page := homePage{board: h.newBoard(r, report, aside, ""), Findings: findings.withoutMessages(findingsAtHome)}
	page.Tabs, page.Unmanaged, page.Unreachable = page.Period.tabs("./"), report.FailedQueues == nil, has(report, ops.ManagementUnreachable)
	page.Calm = len(findings.Findings)+len(page.Troubled()) == 0 && page.Waiting.Stuck == "" && orZero(page.Failed)+orZero(page.Parked) == 0
	r.write("overview", page)
	why := h.why(r, report, page.board, h.queues(report, r.mayChange))
	why.Unseen = report.Unseen
	return why, nil
}

// why groups the messages of some queues, and joins them with the journal.
func (h *handler) why(r *request, report *ops.Report, b *board, queues []queue) (page whyPage) {
	for _, g := range h.group(r, queues, b.past) {
		if g.Queue.Parks != nil {
			g.hint(report)
			page.Parked = append(page.Parked, g)
		} else {
			page.Failed = append(page.Failed, g)
		}
	}
	all := reasonSet{}
	if b.Journal != nil {
		all.addRetries(b.Journal)
		all.addAttempts(b.Journal, b.Period)
	}
	all.addFailed(page.Failed, report)
	page.Reasons = all.table(reasonsAtHome, b.Journal, b.Period, func(r *reason) bool { return b.has(r.Queue) })
	page.Reasons.HasFailed = report.FailedQueues != nil
	lacking := slices.DeleteFunc(page.Failed, func(g grouped) bool { return !g.Ungrouped() && g.Queue.Taken == 0 })
	page.Failed, page.MoreFailed = lacking[:min(len(lacking), findingsAtHome)], max(0, len(lacking)-findingsAtHome)
	return page
}

func errNoLadder(report *ops.Report) error {
	err := fmt.Errorf("there is no ladder %s in virtual host %q: check its name, unit and levels", report.Ladder, report.VHost)
	for _, sibling := range report.Siblings {
		err = fmt.Errorf("%w. There is %s, with %s parked: see %s", err, sibling.Name, numberOr(sibling.Parking.Ready),
			commandline.Complete("`ladder ui`", sibling.Ladder))
	}
	return err
}

// A queuePage is the overview of one consumer's queue, with the form that pauses it.
type queuePage struct {
	*board
	Tabs  []tab
	Queue consumerQueue
}

func (h *handler) queue(r *request) (any, error) {
	name, aside := r.FormValue("name"), h.lookAside(r.Context(), statusLimit)
	report, err := h.look(r)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(report.Queues, func(q ops.ConsumerQueue) bool { return q.Queue == name }) {
		return nil, fmt.Errorf("there is no queue %.300q that is bound in this ladder, or the management API does not show it", name)
	}
	b := h.newBoard(r, report, aside, name)
	r.write("one queue", queuePage{b, b.Period.tabs("queue", "name", name), b.Queues[0]})
	own := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.Name != ladder.FailedQueue(name) })
	return h.why(r, report, b, own), nil
}
