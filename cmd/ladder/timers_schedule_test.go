package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTimersAreScheduled(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	at := time.Now().Add(48 * time.Hour).Truncate(time.Second)
	input := fmt.Sprintf(`{"key": "a", "at": %q, "body": "Grüße \ud83d\ude00\ufffd", "content_type": "text/plain", "headers": {"tenant": "x"}}
{"key": "b", "at": null, "delay": "3d"}`, at.Format(time.RFC3339))
	const note = "There were no other timers or schedules for reminders. Check its spelling: `ladder timers list` shows the destinations.\n"
	assert.Equal(t, ran{0, "Scheduled 2 timers for reminders.\n", note}, s.feed(input))
	first := s.listed()
	assert.True(t, at.Equal(first[0].Due))
	assert.InDelta(t, 72, time.Until(first[1].Due).Hours(), 0.5)
	var stored []string
	require.NoError(t, s.pool.QueryRow(t.Context(), "SELECT ARRAY[convert_from(body, 'UTF8'), content_type, headers::text] FROM "+s.schema+".timers WHERE key = 'a'").Scan(&stored))
	assert.Equal(t, []string{"Grüße 😀\ufffd", "text/plain", `{"tenant": "x"}`}, stored)

	file := filepath.Join(t.TempDir(), "timers.jsonl")
	require.NoError(t, os.WriteFile(file, []byte(input+"\n"+`{"key": "c", "delay": "1h"}`), 0o600))
	assert.JSONEq(t, `{"scheduled": 1, "replaced": 0, "kept": 2}`, s.feed("", file, "--if-absent", "-o", "json").out)
	assert.Equal(t, first, s.listed()[:2])
	assert.Equal(t, "Scheduled 3 timers for reminders. Replaced 3 existing timers.\n", s.feed("", file).out)
	assert.Equal(t, 2, s.feed("", file+".missing").code)
}

func TestTimersFromAFileInUTF16(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	wide, err := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(`{"key": "Müller", "delay": "1h"}`+"\r\n")))
	require.NoError(t, err)
	assert.Contains(t, s.feed(string(wide)).err, "nothing was stored: line 1: the text is not UTF-8")
	require.Empty(t, s.listed())
	require.Zero(t, s.feed("\xff\xfe"+string(wide)).code)
	assert.Equal(t, "Müller", s.listed()[0].Key)
}

func TestIfAbsentIgnoresTimersThatAreBeingSent(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.leaving("reminders", "leaves", "2100-01-01", 1)
	s.leaving("reminders", "unsendable", never, 1)
	assert.Equal(t, "Scheduled 1 timer for reminders.\n", s.feed(`{"key": "leaves", "delay": "1h"}`, "--if-absent").out)
	assert.Contains(t, s.feed(`{"key": "unsendable", "delay": "1h"}`, "--if-absent").out, "Kept 1 existing timer.")
}

func TestWrongLinesStoreNothing(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	const timely = `{"key": "b", "delay": "1h", `
	for line, says := range map[string]string{
		timely + `"boddy": null}`:                    `unknown field "boddy"`,
		timely + `"delay": "2h"}`:                    `"delay" occurs twice`,
		timely + `"at": "2100-01-01"}`:               `either "at" or "delay"`,
		timely + `"body": 7}`:                        "must be text",
		timely + `"body": "\ud83d"}`:                 "half a character",
		timely + `"body": "` + "\xfc" + `"}`:         "not UTF-8",
		timely + `"headers": {"a": null}}`:           "must be text",
		timely + `"headers": []}`:                    "must be an object",
		timely + `"headers": {"CC": "a"}}`:           "header CC",
		timely:                                       "one complete JSON object",
		`{"key": "b", "delay": "1h"} {}`:             "one complete JSON object",
		`[{"key": "b", "delay": "1h"}]`:              "must be a JSON object",
		`{"delay": "1h"}`:                            `"key" is missing`,
		`{"key": "b"}`:                               `either "at" or "delay"`,
		`{"key": "a", "delay": "1h"}`:                "also on line 1",
		`{"key": "b", "delay": "5"}`:                 "is not a duration",
		`{"key": "b", "delay": "-1h"}`:               "in the past",
		`{"key": "b", "delay": "400d"}`:              "delay too long",
		`{"key": "b", "at": "01/02/2100"}`:           "is ambiguous",
		`{"key": "b", "at": "0001-01-01T00:00:00Z"}`: "in the past",
	} {
		r := s.feed(`{"key": "a", "delay": "1h"}` + "\n\n" + line)
		assert.Equal(t, 2, r.code, line)
		assert.Regexp(t, "nothing was stored: line 3: .*"+says, r.err)
	}
	assert.Contains(t, s.feed("\n").err, "has no timers")
	assert.Empty(t, s.listed())
}

func TestAFileAsTheDestinationGetsAHint(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	const line = `{"key": "a", "delay": "1h"}`
	r := commandWith(t, line, s.line("schedule", "main.go")...)
	assert.Equal(t, 0, r.code)
	assert.Contains(t, r.err, "ladder timers schedule DESTINATION main.go")
	r = commandWith(t, line, s.line("schedule", "main.go", "-")...)
	assert.Equal(t, 0, r.code)
	assert.Empty(t, r.err)
}

func TestADestinationWithSchedulesGetsNoNote(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.repeat("reminders", "digest")
	assert.Empty(t, s.feed(`{"key": "a", "delay": "1h"}`).err)
}

func TestTimersWithDeadlines(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "none", time.Hour, "")
	assert.NotContains(t, s.do("list", "reminders").out, "deadline")
	soon := time.Now().Add(2 * time.Hour).Truncate(time.Second)
	const input = `{"key": "v:1", "delay": "1h"}` + "\n" + `{"key": "v:2", "delay": "1h", "deadline": "2100-01-02 15:04"}`
	assert.Equal(t, exitUsage, s.feed(input, "--deadline", "2001-01-02").code)
	assert.Equal(t, ran{0, "Scheduled 2 timers for reminders.\n", ""}, s.feed(input, "--deadline", soon.Format(time.RFC3339)))
	assert.WithinDuration(t, soon, s.listed()[1].Deadline, 0)
	assert.Regexp(t, `(?s)deadline.*\nv:2 .* 2100-01-02 15:04:00`, s.do("list", "reminders").out)
	assert.Contains(t, csvColumn(t, s.do("list", "reminders", "-o", "csv"), "deadline"), "2100-01-02 15:04:00")

	before := s.listed()
	for _, r := range []ran{
		s.answering("move", "move", "reminders", "--prefix", "v:", "--by", "3h"),
		s.do("move", "reminders", "v:1", "--delay", "3h"),
	} {
		assert.Equal(t, exitFailed, r.code)
		assert.Contains(t, r.err, `timer "v:1" would miss its deadline`)
		assert.Contains(t, r.err, "nothing has changed")
	}
	assert.Equal(t, before, s.listed())
	assert.Equal(t, "Moved 2 timers.\n", s.do("move", "reminders", "--prefix", "v:", "--by=1m", "--yes").out)
	assert.NotContains(t, s.do("move", "reminders", "v:2", "--delay", "3h").out, "deadline")

	assert.Contains(t, s.feed(`{"key": "v:3", "delay": "3h"}`, "--deadline", soon.Format(time.RFC3339)).out, "The deadline of 1 timer")
	assert.Contains(t, s.do("move", "reminders", "v:3", "--delay", "4h").out, "The deadline of 1 timer")
	assert.JSONEq(t, `{"verdict": "moved", "past_deadline": 1}`, s.do("move", "reminders", "v:3", "--delay", "5h", "-o", "json").out)
}
