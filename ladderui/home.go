package ladderui

import (
	"cmp"
	"context"
	"fmt"
	"html/template"
	"slices"
	"sync"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// The start page takes the same time however many messages there are.
const (
	sampledQueues   = 8       // the fullest; each needs a connection
	sampledMessages = 1000    // of all these queues together
	sampledBytes    = 4 << 20 // of each
	groupsAtHome    = 5       // for each queue
	findingsAtHome  = 5
)

type homePage struct {
	Live           live
	Findings       findingsPage
	Failed, Parked []sample
	// Unmanaged is true without the management API, and Unreachable if that has failed.
	Unmanaged, Unreachable bool
}

// A sample is a queue with the groups of its first messages.
type sample struct {
	Queue queue
	summary
}

// Link returns the address of the queue's messages.
func (s sample) Link() template.URL { return address("messages", "queue", s.Queue.Name) }

// home shows findings, queues and messages, after a repair for a POST.
func (h *handler) home(r *request) (any, error) {
	var page homePage
	if r.isPost() {
		r.report(h.repair(r))
	}
	timers := h.checkTimers(r.Context())
	report, err := h.inspect(r)
	if err == nil && has(report, ops.LadderMissing) {
		err = errNoLadder(report)
	}
	if err != nil {
		return nil, err
	}
	queues := h.queues(report, r.mayChange)
	page.Live, page.Findings = newLive(report, r.mayChange), newFindings(report, <-timers, queues, r.mayChange, findingsAtHome)
	page.Unmanaged, page.Unreachable = report.FailedQueues == nil, has(report, ops.ManagementUnreachable)
	for _, s := range h.sample(r.Context(), queues) {
		if s.Queue.Parks != nil {
			page.Parked = append(page.Parked, s)
		} else {
			page.Failed = append(page.Failed, s)
		}
	}
	return page, nil
}

func errNoLadder(report *ops.Report) error {
	err := fmt.Errorf("there is no ladder %s in virtual host %q: check its name, unit and levels", report.Ladder, report.VHost)
	for _, sibling := range report.Siblings {
		err = fmt.Errorf("%w. There is %s, with %s parked: see %s", err, sibling.Name, numberOr(sibling.Parking.Ready),
			commandline.Complete("`ladder ui`", sibling.Ladder))
	}
	return err
}

// sample returns the queues that may have messages, the fullest first.
func (h *handler) sample(ctx context.Context, queues []queue) (samples []sample) {
	for _, q := range queues {
		if q.Ready != 0 || q.Taken > 0 || q.Err != nil {
			samples = append(samples, sample{Queue: q})
		}
	}
	slices.SortStableFunc(samples, func(a, b sample) int { return cmp.Compare(b.Queue.Ready, a.Queue.Ready) })
	var chosen []*sample
	for i, s := range samples {
		if s.Queue.readable() && s.Queue.Ready != 0 && (len(chosen) < sampledQueues || s.Queue.Parks != nil) {
			chosen = append(chosen, &samples[i])
		}
	}
	var wg sync.WaitGroup
	for _, s := range chosen {
		wg.Go(func() { s.summary, s.Queue.Err = h.summarize(ctx, s.Queue, sampledMessages/len(chosen)) })
	}
	wg.Wait()
	return samples
}

// summarize groups the first messages of a queue, unless another request is reading it.
func (h *handler) summarize(ctx context.Context, q queue, most int) (summary, error) {
	end, err := h.turns.take(ctx, q.Name, shortWait)
	if err != nil {
		return summary{}, err
	}
	defer end()
	all, s, messages, size := groups{}, selection{Queue: q.Name}, 0, 0
	scan, err := q.scan(ctx, h.Operator.First(most), s, func(m message, _ bool) bool {
		all.add(m)
		messages, size = messages+1, size+m.Size
		return size < sampledBytes
	})
	return all.largest(groupsAtHome, messages, scan, q, s), err
}

// exactMessages is the size up to which the overview groups a queue.
const exactMessages = 10_000
