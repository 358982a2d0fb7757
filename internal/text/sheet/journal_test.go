package sheet_test

import (
	"encoding/csv"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// cellsOf writes one value in the zone UTC+01:00, and returns its cells by heading.
func cellsOf[T any](t *testing.T, to func(io.Writer, *time.Location) *sheet.Writer[T], value T) map[string]string {
	t.Helper()
	var out strings.Builder
	w := to(&out, time.FixedZone("", 3600))
	require.NoError(t, w.Write(value))
	require.NoError(t, w.Close())
	records, err := csv.NewReader(strings.NewReader(strings.TrimPrefix(out.String(), "\ufeff"))).ReadAll()
	require.NoError(t, err)
	require.Len(t, records, 2)
	cells := map[string]string{}
	for i, name := range records[0] {
		cells[name] = records[1][i]
	}
	return cells
}

func TestSheetsOfTheJournal(t *testing.T) {
	t.Parallel()
	const zone, text, safe = "UTC+01:00", "=1+1\x1b", `'=1+1\u001b`
	at := time.Date(2026, 12, 24, 8, 0, 0, 0, time.UTC)
	later := at.Add(time.Minute)
	note := ops.Note{
		Time: at, Kind: ops.NoteRetried, Queue: "hooks", Destination: "hook", MessageID: "@id", Attempt: 2, Reason: text, Cause: "cause",
		Next: later, Overdue: true, By: "+anna", Program: "shop", Key: text, HasKey: true, TimerKey: "-visit",
	}
	assert.Equal(t, map[string]string{
		"message_id": "'@id", "queue": "hooks", "destination": "hook", "attempt": "2", "kind": "retried", "time": "2026-12-24 09:00:00", "time_zone": zone,
		"next": "2026-12-24 09:01:00", "next_zone": zone, "overdue": "true", "reason": safe, "cause": "cause", "program": "shop", "key": safe,
		"timer_key": "'-visit",
	}, cellsOf(t, sheet.Retries, note))
	assert.Equal(t, map[string]string{
		"message_id": "'@id", "queue": "hooks", "destination": "hook", "attempt": "2", "kind": "retried", "time": "2026-12-24 09:00:00", "time_zone": zone,
		"due": "", "due_zone": "", "next": "2026-12-24 09:01:00", "next_zone": zone, "reason": safe, "cause": "cause", "by": "'+anna", "program": "shop", "key": safe,
		"timer_key": "'-visit",
	}, cellsOf(t, sheet.History, note))
	assert.Equal(t, map[string]string{
		"from": "", "from_zone": "", "queue": "hooks", "cause": safe, "reason": safe, "attempts": "7", "retried": "4", "postponed": "2", "failed": "1",
		"first": "2026-12-24 09:00:00", "first_zone": zone, "last": "2026-12-24 09:01:00", "last_zone": zone,
	}, cellsOf(t, sheet.Failures, ops.Failures{Queue: "hooks", Cause: text, Reason: text, Retried: 4, Postponed: 2, Failed: 1, First: at, Last: later}))
	hold := ops.Hold{Queue: "hooks", Since: at, Reason: text, Consumers: 3, NextProbe: later, LastError: text}
	holdCells := map[string]string{
		"queue": "hooks", "since": "2026-12-24 09:00:00", "since_zone": zone, "consumers": "3", "reason": safe,
		"next_probe": "2026-12-24 09:01:00", "next_probe_zone": zone, "last_error": safe,
	}
	assert.Equal(t, holdCells, cellsOf(t, sheet.Holds, hold))
	holdCells["key"] = safe
	assert.Equal(t, holdCells, cellsOf(t, sheet.HeldKeys, ops.HeldKey{Key: text, Hold: hold}))
	assert.Equal(t, map[string]string{
		"time": "2026-12-24 09:00:00", "time_zone": zone, "by": "anna", "action": "drop", "queue": "hooks", "count": "5", "filter": "all messages",
		"note": safe, "error": "cut", "unfinished": "true", "program": "shop",
	}, cellsOf(t, sheet.Actions, ops.Action{
		Time: at, Kind: ops.ActionDrop, Queue: "hooks", By: "anna", Filter: "all messages", Note: text, Count: 5, Error: "cut", Unfinished: true, Program: "shop",
	}))
}
