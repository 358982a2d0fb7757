package ladderui

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/ops"
)

// queueCounts returns a report with the queues' lengths, and with the findings about failed and
// parked messages. Requests share the report, so that the load on the broker does not grow with the
// number of open pages.
func (h *handler) queueCounts(ctx context.Context) (*ops.Report, error) {
	return h.askBroker(ctx, h.glance)
}

func (h *handler) glance(ctx context.Context) (*ops.Report, error) {
	askedAt := time.Now()
	unlock, err := h.taskLocks.lock(ctx, "glance", lockTimeout)
	if err != nil {
		return nil, err
	}
	defer unlock()
	return h.countsCache.getFresh(ctx, askedAt, func(ctx context.Context) (*ops.Report, error) {
		report, err := inside.Of(h.Operator).GlanceWithFindings(ctx, h.Operator)
		if err != nil {
			return nil, err
		}
		h.rememberReport(report)
		return report, nil
	})
}

// A datedReport is a report with the time of its arrival, by this machine's clock.
type datedReport struct {
	report *ops.Report
	at     time.Time
}

// rememberReport keeps a report for the headers of later pages.
func (h *handler) rememberReport(report *ops.Report) {
	h.lastReport.Store(report)
	h.recentCounts.Store(&datedReport{report, time.Now()})
}

// queueCountsForPage calls queueCounts, and saves the report in r so that the page header shows the
// same numbers as the content.
func (h *handler) queueCountsForPage(r *request) (report *ops.Report, err error) {
	r.runWithProgress("Asking the broker.", func() { report, err = h.queueCounts(r.Context()) })
	r.brokerReport = report
	return report, err
}

// brokerTimeout limits the whole wait for a report, including the wait for other requests. Users
// with a slow broker get more time by raising the DialTimeout.
func (h *handler) brokerTimeout() time.Duration {
	dial := inside.Of(h.Operator).DialTimeout(h.Operator)
	return max(15*time.Second, dial+dial/2)
}

// askBroker gives the function ask a budget of brokerTimeout. It returns a panic as an error, so
// that a page can do without the counts of its header.
func (h *handler) askBroker(ctx context.Context, ask func(context.Context) (*ops.Report, error)) (*ops.Report, error) {
	ctx, cancel := deadline.WithBudget(ctx, h.brokerTimeout())
	defer cancel()
	var report *ops.Report
	err := safe.Work(h.logger, "asking the broker", func() (err error) {
		report, err = ask(ctx)
		return err
	})
	if errors.As(err, new(deadline.Error)) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("the broker has not answered in time: %w", err)
	}
	return report, err
}
