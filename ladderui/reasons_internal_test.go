package ladderui

import (
	"fmt"
	"html"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/overview"
)

// printedReasons returns the markup of a table with all columns, and the text of its rows.
func printedReasons(t *testing.T, reasons ...*overview.Reason) (markup, text string) {
	t.Helper()
	table := newReasonTable(reasons, maxOverviewReasons, nil, nil, periods[1])
	table.HasJournal = true
	table.HasFailedColumn = true
	var b strings.Builder
	require.NoError(t, templates.ExecuteTemplate(&b, "reasons", table))
	_, markup, _ = strings.Cut(b.String(), "<tbody>")
	text = regexp.MustCompile(`<[^>]*>`).ReplaceAllString(markup, " ")
	return html.UnescapeString(markup), strings.Join(strings.Fields(html.UnescapeString(text)), " ")
}

func TestJoinedReasonHasALinkAndACountForEachQueue(t *testing.T) {
	t.Parallel()
	first := time.Date(2025, 12, 24, 8, 0, 0, 0, time.UTC)
	markup, text := printedReasons(t,
		&overview.Reason{
			ID: "g1", Label: "https://a.example/in: EOF", Queue: "hooks", FailedQueue: "hooks.failed", Retrying: 7, Failed: 5, Since: first.Add(time.Hour),
			Values: []overview.Value{{Text: "a.example", Messages: 12, Failed: 5}},
		},
		&overview.Reason{ID: "g1", Label: "https://b.example/in: EOF", Pattern: "https://…: EOF", Queue: "billing", Retrying: 3, Ungrouped: true, Since: first},
		&overview.Reason{ID: "g1", Label: "https://b.example/in: EOF", Pattern: "https://…: EOF", Queue: "mailer", Attempts: 2},
	)
	assert.Equal(t, "https://…: EOF hooks 7 retrying , 5 failed billing 3 retrying , failed: – mailer 2 failed attempts "+
		"In hooks: a.example 12 3 queues 10 5 2025-12-24 08:00:00 UTC", text)
	assert.Equal(t, 1, strings.Count(markup, "<tr"))
	for _, want := range []string{
		`<tr data-key="g1">`,
		`"retrying?group=g1&queue=hooks">7 retrying<`,
		`"messages?group=g1&queue=hooks.failed">5 failed<`,
		`"history?group=g1&period=hour&queue=mailer">2 failed attempts<`,
		`"retrying?group=g1&queue=hooks&search=a.example">`,
		`"retrying?group=g1">10<`,
	} {
		assert.Contains(t, markup, want)
	}
}

func TestJoinedReasonCollapsesMostOfItsQueues(t *testing.T) {
	t.Parallel()
	var reasons []*overview.Reason
	for i := range 30 {
		reasons = append(reasons, &overview.Reason{
			ID: "g1", Label: "EOF", Queue: fmt.Sprint("queue-", i), Retrying: 30 - i,
			Keys: []overview.Value{{Text: "acme", Messages: 1}},
		})
	}
	markup, _ := printedReasons(t, reasons...)
	visible, collapsed, _ := strings.Cut(markup, "<details")
	assert.Equal(t, maxVisibleReasonQueues, strings.Count(visible, " retrying<"))
	assert.NotContains(t, visible, "for-key")
	assert.Equal(t, 30, strings.Count(collapsed, " retrying<"))
	assert.Equal(t, 30, strings.Count(collapsed, "for-key"))

	markup, _ = printedReasons(t, reasons[:2]...)
	assert.Contains(t, markup, `for-key=%22acme%22&group=g1&queue=queue-1"`, "the second queue's keys must not get lost")
}

func TestNewReasonsComeFirstButTheLargestStaysVisible(t *testing.T) {
	t.Parallel()
	recently := time.Now().Add(-time.Minute)
	reasons := []*overview.Reason{
		{ID: "old", Failed: 100},
		{ID: "largest", Queue: "a", Failed: 60, Since: recently},
		{ID: "largest", Queue: "b", Failed: 60, Since: recently.Add(-time.Hour)},
	}
	for i := range 6 {
		reasons = append(reasons, &overview.Reason{ID: fmt.Sprint("new", i), Failed: 1, Since: recently})
	}
	table := newReasonTable(reasons, 7, nil, nil, periods[1])
	ids := func(t reasonTable) (all []string) {
		for _, row := range t.Rows {
			all = append(all, row.ID)
		}
		return all
	}
	assert.Equal(t, []string{"new0", "new1", "new2", "new3", "largest"}, ids(table.First()))
	assert.Equal(t, []string{"new4", "new5"}, ids(table.Rest()))
	assert.Equal(t, 1, table.More)
}

func TestReasonIsNewOnlyIfItsStartIsKnown(t *testing.T) {
	t.Parallel()
	now := time.Now()
	recently := now.Add(-time.Minute)
	for name, c := range map[string]struct {
		sinceInOtherQueue, oldestFailed, journalFrom time.Time
		want                                         bool
	}{
		"recent":                       {recently, recently, time.Time{}, true},
		"unknown in one queue":         {time.Time{}, recently, time.Time{}, false},
		"an older failed message":      {recently, now.Add(-48 * time.Hour), time.Time{}, false},
		"a failed message has no time": {recently, time.Time{}, time.Time{}, false},
		"the journal lacks old notes":  {recently, recently, now.Add(-48 * time.Hour), true},
		"the journal has just begun":   {recently, recently, now.Add(-2 * time.Minute), false},
	} {
		reasons := []*overview.Reason{{ID: "g1", Queue: "a", Since: recently}, {ID: "g1", Queue: "b", Since: c.sinceInOtherQueue}}
		failed := map[string][]overview.Group{"a.failed": {{ID: "g1", First: c.oldestFailed}}}
		table := newReasonTable(reasons, 1, &overview.Journal{At: now, From: c.journalFrom}, failed, periods[1])
		assert.Equal(t, c.want, table.Rows[0].IsNew, name)
	}
}
