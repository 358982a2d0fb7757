package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/ops"
)

// describeUnknownQueue says that there is no such queue, and names the nearest or a few known ones.
// The text begins in lower case, like an error.
func describeUnknownQueue(typed string, known []string) string {
	return fmt.Sprintf("there is no queue %q.", typed) + suggestNames(consumerQueueOf(typed), "Known queues", known)
}

// suggestNames returns a sentence to append. It names the nearest name, or lists a few after label.
func suggestNames(typed, label string, known []string) string {
	const limit = 5
	known = slices.Compact(slices.Sorted(slices.Values(known)))
	if nearest := suggest.ClosestName(typed, known); nearest != "" {
		return fmt.Sprintf(" Did you mean %q?", nearest)
	}
	for i, name := range known {
		known[i] = strconv.Quote(name)
	}
	switch {
	case len(known) == 0:
		return ""
	case len(known) > limit:
		return fmt.Sprintf(" %s: %s and %d more.", label, strings.Join(known[:limit], ", "), len(known)-limit)
	}
	return fmt.Sprintf(" %s: %s.", label, strings.Join(known, ", "))
}

func consumerQueueOf(failed string) string { return strings.TrimSuffix(failed, ladder.FailedQueue("")) }

// describeIfMissing describes a queue that does not exist. It returns "" if the queue exists, or if
// the broker does not tell. It reads the whole journal, unless the caller passes that as j.
func (f *ladderFlags) describeIfMissing(ctx context.Context, o *ops.Operator, queue string, j *ops.Journal) string {
	ctx, cancel := context.WithTimeout(ctx, f.shortTimeout())
	defer cancel()
	// Without a wait, AwaitPause only counts the consumers. That also works without the API.
	if _, err := o.AwaitPause(ctx, queue, 0); !errors.Is(err, ladder.ErrTopologyMissing) {
		return ""
	}
	var known []string
	if report, err := o.Glance(ctx); err == nil {
		if slices.Contains(report.Exchanges, queue) {
			return fmt.Sprintf("%q is an exchange, not a queue: name a queue that is bound to it.", queue)
		}
		for _, q := range report.Queues {
			known = append(known, q.Queue)
		}
		for _, q := range report.FailedQueues {
			known = append(known, consumerQueueOf(q.Queue))
		}
	}
	if j == nil {
		j, _ = o.JournalReader(time.Time{}).Read(ctx) // without a journal, fewer names are known
	}
	if j != nil {
		known = append(known, overview.NotedQueues(j, ops.Query{})...)
	}
	if slices.Contains(known, queue) {
		return fmt.Sprintf("the queue %q no longer exists.", queue)
	}
	return describeUnknownQueue(queue, known)
}

// explainMissingQueue prints a plain sentence in place of err, if err arose because one of the
// queues does not exist. The returned error has the same exit code as err.
func (f *ladderFlags) explainMissingQueue(ctx context.Context, o *ops.Operator, err error, queues ...string) error {
	if errors.Is(err, ladder.ErrTopologyMissing) {
		for _, queue := range queues {
			if text := f.describeIfMissing(ctx, o, queue, nil); text != "" {
				printNotice(f.invocation.warnings, text)
				return errors.Join(err, errReported)
			}
		}
	}
	return err
}

// printNotice prints a text as errors are printed, unless it is empty.
func printNotice(out io.Writer, text string) {
	if text != "" {
		printProse(out, "ladder: "+redactPasswords(text, false))
	}
}
