package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/sheet"
)

type failedCount struct {
	Queue       string `json:"queue"`
	FailedQueue string `json:"failed_queue"`
	Failed      int64  `json:"failed"`
}

// listQueues lists the queues that have failed messages, the fullest first.
func (c *failedListCommand) listQueues(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	limit, err := rowLimit(c.Most, flags, parsed)
	switch {
	case err != nil:
		return err
	case c.isSet():
		return c.refuseFilters(flags)
	case flags.ManagementURL == "":
		return fmt.Errorf("%w: name a queue, or set --management-url to see which queues have failed messages", errUsage)
	}
	o, l, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	report, err := o.Glance(ctx)
	if err != nil {
		return err
	}
	if report.FailedQueues == nil {
		return fmt.Errorf("name a queue, because the queues cannot be listed: %s", strings.Join(report.Unseen, "; "))
	}
	var counts []failedCount
	for _, q := range nonEmptyFailedQueues(report, "") {
		counts = append(counts, failedCount{consumerQueueOf(q.Queue), q.Queue, q.Ready + q.Unacknowledged})
	}
	counts = slices.Compact(counts) // --failed-queues can name a queue that is found anyway
	rows, err := listFormat[failedCount]{
		newCSVWriter: failedCountsSheet,
		emptyText:    "No queue has failed messages.",
		columns:      []column{nameColumn("queue", 0), countColumn("failed", 0)},
		row:          func(q failedCount) []any { return []any{q.Queue, q.Failed} },
	}.print(stdio.out, flags, slices.Values(counts[:min(len(counts), limit)]))
	reportOmittedRows(stdio.err, len(counts)-rows, "more queue")
	for _, what := range slices.Concat(report.Unseen, report.Uncounted) {
		printNotice(stdio.err, "not checked: "+what)
	}
	if rows == 0 && len(report.Queues) == 0 {
		printNotice(stdio.err, fmt.Sprintf("no queue is bound in %s: check --name, --unit and --levels.", l))
	} else if rows > 0 && !flags.isForProgram() {
		printProse(stdio.err, "To see the messages, run "+commandline.Complete(commandline.For("failed list", counts[0].Queue), l)+".")
	}
	return cmp.Or(err, flags.failIfIncomplete(overview.CountFailed(report) == nil))
}

// refuseFilters returns the error for filters without a queue.
func (c *failedListCommand) refuseFilters(flags *ladderFlags) error {
	l, err := flags.ladder()
	if err != nil {
		return err
	}
	return fmt.Errorf("%w: filters need a queue: name one, or leave them out to see which queues have failed messages. To search all failed queues, run %s",
		errUsage, commandline.Complete(c.suggestFind(), l))
}

func failedCountsSheet(w io.Writer, _ *time.Location) *sheet.Writer[failedCount] {
	return sheet.New(w, []string{"queue", "failed_queue", "failed"}, func(q failedCount) []string {
		return []string{q.Queue, q.FailedQueue, strconv.FormatInt(q.Failed, 10)}
	})
}
