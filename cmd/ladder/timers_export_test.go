package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/timer"
)

// rows returns all that is stored about timers, except the time of a failed timer's next attempt.
func (s *timerFixture) rows() []string {
	s.Helper()
	rows, _ := s.pool.Query(s.Context(), fmt.Sprintf(`SELECT to_jsonb(t)::text FROM %[1]s.timers AS t UNION ALL
		SELECT (to_jsonb(o) || jsonb_build_object('retry_at', isfinite(retry_at)))::text FROM %[1]s.outbox AS o ORDER BY 1`, s.schema))
	all, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(s, err)
	return all
}

func (s *timerFixture) export(arguments ...string) string {
	s.Helper()
	r := s.do(append([]string{"list", "--export"}, arguments...)...)
	require.Zero(s, r.code, r.err)
	return r.out
}

func (s *timerFixture) restore(export string, arguments ...string) ran {
	s.Helper()
	return commandWith(s.T, export, s.line(append([]string{"schedule"}, arguments...)...)...)
}

func TestExportedTimersAreImportedUnchanged(t *testing.T) {
	t.Parallel()
	from, to := newTimerFixture(t), newTimerFixture(t)
	generous, err := timer.New(timer.Config{Schema: from.schema, Horizon: 100_000 * time.Hour, MaxMessageBytes: 8 << 20})
	require.NoError(t, err)
	const odd = "ü😀 <&> \"\\ \r\n\t\x1b\x7f\u0085\u202e\u2028\ufffd\ufeff"
	now, longKey := time.Now(), strings.Repeat("k", 255)
	all := []timer.Timer{
		{Key: odd, Delay: time.Hour, ContentType: odd, Body: []byte(odd), Headers: map[string]string{odd: odd, "n": "7", "": ""}},
		{Key: "binary", Delay: time.Hour, Body: []byte{0, 0xff, 0x1f, 0x8b}, Headers: map[string]string{"content-encoding": "gzip"}},
		{Key: "json without a type", Delay: time.Hour, Body: []byte(`{"id":  9007199254740993}`)},
		{Key: " ", Delay: time.Hour},
		{Key: "beyond the defaults", Delay: 90_000 * time.Hour, Body: make([]byte, 1<<20)},
		{Key: "deadline", At: now.Add(time.Hour), Deadline: now.Add(2*time.Hour + time.Nanosecond)},
		{Key: "overdue", At: now.Add(-time.Hour)},
		{Key: "too late", At: now.Add(-time.Hour), Deadline: now.Add(-time.Minute)},
		{Key: "failed", Delay: time.Hour},
		{Delay: time.Hour},
		{},
		{Key: longKey, Body: []byte("first")},
		{Key: longKey, Body: []byte("second")},
	}
	for i := range all {
		all[i].Destination = "reminders"
	}
	all = append(all,
		timer.Timer{Destination: timer.ToExchange("tracking", "parcel.reminder"), Key: "binary", Delay: time.Hour},
		timer.Timer{Destination: timer.ToExchange("tracking", ""), Key: "binary", Delay: time.Hour})
	_, err = generous.ScheduleMany(t.Context(), from.pool, all)
	require.NoError(t, err)
	from.leaving("reminders", "failed", "2100-01-01", 9)
	from.leaving("reminders", "failed", never, 1)
	from.leaving("reminders", "resent", "now", 0)
	from.leaving("reminders", "leased", "now", 1)
	from.exec(`UPDATE ladder.outbox SET error = NULL WHERE key = 'leased'`)
	from.repeat("reports", "digest")
	require.Zero(t, from.do("run", "reports", "digest", "--yes").code)
	want := from.rows()
	require.Len(t, want, 20)

	export := from.export()
	assert.Contains(t, from.do("list", "--export").err, "leaves out schedules")
	assert.JSONEq(t, `{"scheduled": 20, "replaced": 0, "kept": 0, "past_deadline": 1}`, to.restore(export, "-o", "json").out)
	require.Equal(t, want, to.rows())
	assert.Contains(t, to.restore(export).out, "Kept 20 existing timers.")
	assert.Contains(t, from.restore(export, "--if-absent").out, "Kept 20 existing timers.")
	require.Equal(t, want, to.rows())
	require.Equal(t, want, from.rows())
	var ready int
	require.NoError(t, to.pool.QueryRow(t.Context(), `SELECT count(*) FROM `+to.schema+`.outbox WHERE isfinite(retry_at) AND retry_at <= now()`).Scan(&ready))
	assert.Equal(t, 3, ready)
}

func TestAnImportMeetsOtherTimers(t *testing.T) {
	t.Parallel()
	from, to := newTimerFixture(t), newTimerFixture(t)
	exported := from.schedule(from.pool, "a", time.Hour, "exported")
	from.schedule(from.pool, "outbox", 0, "exported")
	export := from.export()
	own := to.schedule(to.pool, "a", time.Hour, "own")
	assert.Contains(t, to.restore(export, "--if-absent").out, "Scheduled 1 timer for reminders. Kept 1 existing timer.")
	assert.Equal(t, own.MessageID, to.listed()[0].MessageID)
	assert.Contains(t, to.restore(export).out, "Replaced 1 existing timer. Kept 1 existing timer.")
	assert.Equal(t, exported.MessageID, to.listed()[0].MessageID)

	// The imported messages are recognized under another key, and after a relay has claimed them.
	to.schedule(to.pool, "outbox", 0, "own")
	to.exec(`WITH gone AS (DELETE FROM ladder.timers WHERE key = 'a' RETURNING *) INSERT INTO ladder.outbox SELECT *, now() FROM gone`)
	before := to.rows()
	assert.Contains(t, to.restore(export).out, "Kept 2 existing timers.")
	assert.Equal(t, before, to.rows())
}

func TestAnExportCanBeSplitAnywhere(t *testing.T) {
	t.Parallel()
	from, to := newTimerFixture(t), newTimerFixture(t)
	for i := range 20 {
		from.schedule(from.pool, fmt.Sprint(i), time.Hour, "waiting")
		from.leaving("reminders", fmt.Sprint(i), never, 2)
	}
	for line := range strings.Lines(from.export()) {
		require.Zero(t, to.restore(line).code)
	}
	assert.Equal(t, from.rows(), to.rows())
}

func TestAnExportTakesTheFiltersOfAList(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	assert.Empty(t, s.export())
	s.schedule(s.pool, "a:1", time.Hour, "hello")
	s.schedule(s.pool, "b:1", 9*time.Hour, "")
	s.leaving(timer.ToExchange("tracking", "late"), "stuck", never, 1)
	one := func(arguments ...string) (line map[string]any) {
		require.NoError(t, json.Unmarshal([]byte(s.export(arguments...)), &line))
		return line
	}
	assert.Equal(t, "hello", one("reminders", "--prefix", "a:")["body"])
	assert.Equal(t, "b:1", one("--since", "2h")["key"])
	assert.Equal(t, "b:1", one("--search", "B:")["key"])
	assert.Equal(t, "tracking", one("--unsendable")["exchange"])
	assert.Equal(t, "late", one("late", "--exchange", "tracking")["routing_key"])
	assert.Equal(t, exitUsage, s.do("list", "--export", "--most", "1").code)
	assert.Equal(t, exitUsage, s.do("list", "--export", "-o", "csv").code)
}

func TestWrongExportsStoreNothing(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	const (
		first    = `{"destination": "d", "key": "a", "at": "2020-01-01", "message_id": "0b5c1a52-7a51-4c0e-9d3b-000000000001"}` + "\n"
		exported = `{"key": "b", "at": "2020-01-01", "message_id": "0b5c1a52-7a51-4c0e-9d3b-000000000002", `
	)
	for line, says := range map[string]string{
		strings.Replace(first, `"a"`, `"b"`, 1):                          "line 2: the message_id .* is also on line 1",
		strings.Replace(first, `0001"`, `0002"`, 1):                      `line 2: the key "a" is also on line 1`,
		strings.Replace(first, `0001"`, `"`, 1):                          "line 2: message_id .* must be a UUID",
		strings.Replace(first, `"at": "2020-01-01"`, `"delay": "1h"`, 1): `line 2: .*needs "at"`,
		exported + `"body": ""}`:                                         "line 2: .*needs a destination",
		exported + `"destination": "d", "exchange": "e"}`:                "line 2: .*exclude each other",
		exported + `"routing_key": "k"}`:                                 `line 2: "routing_key" needs "exchange"`,
		exported + `"destination": "d", "body_base64": "!"}`:             "line 2: body_base64",
		exported + `"body": "a", "body_base64": "YQ=="}`:                 "line 2: .*exclude each other",
		exported + `"destination": "d", "attempts": -1}`:                 "line 2: attempts",
		exported + `"destination": "d", "error": "\u0000"}`:              "line 2: error",
		exported + `"destination": "d", "headers": {"CC": "a"}}`:         "line 2: .*header CC",
		`{"destination": "d", "key": "b", "delay": "1h", "attempts": 1}`: `line 2: .*need "message_id"`,
	} {
		r := s.restore(first + line)
		assert.Equal(t, exitUsage, r.code, line)
		assert.Regexp(t, says, r.err)
	}
	assert.Contains(t, s.restore(first, "other").err, "line 1: the timer is for d")
	assert.Contains(t, s.restore("[\n").err, "--export")
	assert.Empty(t, s.rows())
}
