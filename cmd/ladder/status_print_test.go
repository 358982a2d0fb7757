package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// statusWithProblems returns a status with n long problems, 30 healthy queues and three reasons.
func statusWithProblems(t *testing.T, n int) *status {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	found := inspection{Report: &ops.Report{Ladder: l.String(), VHost: "/", Taken: time.Now()}}
	for i := range 30 {
		found.Queues = append(found.Queues, ops.ConsumerQueue{Queue: fmt.Sprint("healthy-", i), Ready: new(int64), Consumers: new(int64(2))})
	}
	for i := range n {
		found.Queues = append(found.Queues, ops.ConsumerQueue{Queue: fmt.Sprint("billing.invoices-", i), Ready: new(int64(1200 + i)), Consumers: new(int64)})
	}
	s := newStatus(l, found, &messageGroups{readAt: found.Taken}, "")
	require.Len(t, s.merged, n)
	for _, host := range []string{"shop", "bank", "mail"} {
		label := "POST https://" + host + ".example/hooks: 503 Service Unavailable"
		s.reasons = append(s.reasons, &overview.Reason{Label: label, Queue: "billing.invoices-0", Failed: 709})
	}
	return s
}

func TestStatusShowsProblemsBeforeHealthyQueues(t *testing.T) {
	t.Parallel()
	for _, size := range []screen{{width: 80, height: 24}, {width: 80, height: 12}, {width: 60, height: 16}, {width: 40, height: 20}, {width: 120, height: 40}} {
		for _, problems := range []int{1, 4, 30} {
			t.Run(fmt.Sprintf("%d at %dx%d", problems, size.width, size.height), func(t *testing.T) {
				t.Parallel()
				text := printStatusOn(t, statusWithProblems(t, problems), size.width, size.height)
				shown := strings.Count(text, "\n! ")
				assert.Positive(t, shown)
				if shown == problems {
					return
				}
				assert.NotContains(t, text, "healthy")
				assert.Contains(t, collapseSpace(text), fmt.Sprintf("--all adds %d problem", problems-shown))
				const longestProblem = 3 // in lines
				assert.GreaterOrEqual(t, strings.Count(text, "\n")+longestProblem, size.height, "another problem fits")
			})
		}
	}
}

func TestStatusGivesTheRestOfTheScreenToQueuesAndReasons(t *testing.T) {
	t.Parallel()
	text := printStatusOn(t, statusWithProblems(t, 4), 80, 25)
	assert.Equal(t, 4, strings.Count(text, "\n! "))
	assert.Equal(t, 4, strings.Count(text, " no consumer  "), "rows of the table")
	assert.Contains(t, text, "503 Service Unavailable")
	assert.Contains(t, text, "--all adds 30 queues, 2 reasons.")
}

func TestStatusShowsProblemsBeforeNotesAndBusyKeys(t *testing.T) {
	t.Parallel()
	s := statusWithProblems(t, 30)
	s.totals.Busy = []string{"healthy-0 has a busy key."}
	for i := range 20 {
		s.totals.Unbound = append(s.totals.Unbound, fmt.Sprintf("old-%d is not bound to the ladder.", i))
	}
	text := printStatusOn(t, s, 80, 24)
	assert.NotContains(t, text, "NOTE")
	assert.NotContains(t, text, "healthy")
	assert.Contains(t, collapseSpace(text), " problems, 20 notes, 60 queues, 3 reasons.")

	var piped strings.Builder
	require.NoError(t, s.print(&piped, false))
	assert.Equal(t, 20, strings.Count(piped.String(), "NOTE: "))
	assert.Contains(t, piped.String(), "busy key")
}
