package ladderui

import (
	"context"
	"time"

	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/ops"
)

// This file sends the tiles and the table of queues ahead if the overview is slow, so that an
// operator can pause a queue meanwhile. The findings and the reasons follow in the same answer, and
// slowoverview.js moves them to their places.

// An overviewWriter writes the overview's tiles and its board, which has the charts and the table.
type overviewWriter struct {
	h *handler
	r *request
	// board is the dashboard whose tiles have been written, or nil.
	board       *dashboard
	isSentAhead bool // the board has been written too
}

// newOverviewWriter sets r.sendAhead, unless r is a renewal. Call stopCounting when the inspection
// has ended, because counts would miss the messages that the grouping holds.
func (h *handler) newOverviewWriter(r *request, waitForExtras func() extras) (w *overviewWriter, stopCounting func()) {
	w = &overviewWriter{h: h, r: r}
	ctx, stopCounting := context.WithCancel(r.Context())
	if r.isRenewal {
		return w, stopCounting
	}
	counted := h.startCounting(ctx)
	r.sendAhead = func(workEnded <-chan struct{}) bool {
		if w.board == nil {
			select {
			case report := <-counted:
				if report != nil && len(report.Queues) > 0 { // the zeros of a missing ladder would mislead
					r.brokerReport = report
					w.board = h.newDashboard(r, report, waitForExtras, "")
					r.write("tiles ahead", w.board)
				}
			case <-workEnded:
			}
		}
		return w.sendBoardAhead()
	}
	return w, stopCounting
}

// writeTop writes the overview down to its tiles, or only the problems if the tiles have gone
// ahead.
func (w *overviewWriter) writeTop(page overviewPage) {
	if w.isSentAhead {
		w.r.write("problems", page)
		return
	}
	w.r.write("overview", page)
	w.board = page.dashboard
}

// sendBoardAhead reports whether it has written the board. It does so once, and only after the
// tiles.
func (w *overviewWriter) sendBoardAhead() bool {
	if w.board == nil || w.isSentAhead {
		return false
	}
	w.r.write("board ahead", earlyBoard{Board: w.board, h: w.h, report: w.r.brokerReport, findings: w.r.findingCount})
	w.isSentAhead = true
	return true
}

// An earlyBoard is the charts and the table of queues, when they are sent before the findings. It
// also has the parts of the menu, because the page header was often written before the broker had
// answered.
type earlyBoard struct {
	Board  *dashboard
	h      *handler
	report *ops.Report
	// findings is nil unless the inspection has ended, and only the grouping is slow.
	findings *findingCount
}

func (b earlyBoard) Environment() environment { return b.h.environment() }

func (b earlyBoard) Links() []navLink { return b.h.navLinks(b.report, b.findings, b.Board.extras) }

// countsDelay is when a load asks for counts besides its inspection. The inspection of a near
// broker has usually ended by then. The delay is shorter than progressDelay. Otherwise the page
// header would ask first, and give up after headerTimeout.
const countsDelay = progressDelay / 2

// startCounting asks for the counts after countsDelay, unless ctx ends first. The channel delivers
// nil after an error, which the inspection will report too.
func (h *handler) startCounting(ctx context.Context) <-chan *ops.Report {
	counted := make(chan *ops.Report, 1)
	group := safe.Group{Logger: h.logger}
	group.Go("counting the queues", func() {
		defer close(counted)
		select {
		case <-ctx.Done():
		case <-time.After(countsDelay):
			if report, err := h.queueCounts(ctx); err == nil {
				counted <- report
			}
		}
	}, safe.OnlyLog)
	return counted
}
