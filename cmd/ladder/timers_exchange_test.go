package main

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

func TestTimersToExchange(t *testing.T) {
	t.Parallel()
	s, destination := newTimerFixture(t), timer.ToExchange("events", "order.expired")
	s.repeat(destination, "nightly")
	_, err := s.timers.Schedule(t.Context(), s.pool, timer.Timer{Destination: destination, Key: "order:17"})
	require.NoError(t, err)
	require.Contains(t, s.do("list", destination).out, "order:17")
	require.Zero(t, s.do("cancel", destination, "order:17", "--yes").code)
	require.NotContains(t, s.do("list", destination).out, "order:17")
}

func TestParkedRunToExchangeNeedsNoConsumer(t *testing.T) {
	t.Parallel()
	run := ops.Parked{PublishedFor: entry.ExchangeAddress("events")}
	run.Message.Headers = map[string]any{"recurring-key": "nightly"}
	var report ops.Report
	report.Parking.Sample = []ops.Parked{run}
	require.Empty(t, new(ladderFlags).parkedSchedules(t.Context(), &report, nil))
}

func TestTimersToExchangeShowTheExchange(t *testing.T) {
	t.Parallel()
	s, destination := newTimerFixture(t), timer.ToExchange("tracking", "parcel.reminder")
	const shown = `exchange tracking, routing key "parcel.reminder"`
	s.repeat(destination, "nightly")
	imported := commandWith(t, `{"key": "p:1", "delay": "1h"}`, s.line("schedule", "parcel.reminder", "--exchange", "tracking")...)
	assert.Equal(t, ran{0, "Scheduled 1 timer for " + shown + ".\n", ""}, imported)
	for _, r := range []ran{
		s.do("list"),
		s.do("list", "--until", "2h"),
		s.do("list", destination, "--prefix", "none"),
		s.do("schedules"),
		s.do("schedules", "parcel.reminder", "--exchange", "tracking"),
		s.do("pause", destination, "none"),
		s.do("resend", destination),
		s.do("cancel", destination, "none", "--yes"),
		s.answering("no", "cancel", destination, "p:1"),
	} {
		assert.Contains(t, collapseSpace(r.out+r.err), shown)
		assert.NotContains(t, r.out+r.err, "exchange.#")
	}

	assert.JSONEq(t, `["`+destination+`"]`, s.do("list", "-o", "json").out)
	fields := map[string]string{"destination": destination, "exchange": "tracking", "routing_key": "parcel.reminder"}
	for _, verb := range []string{"list", "schedules"} {
		var rows []map[string]any
		require.NoError(t, json.Unmarshal([]byte(s.do(verb, destination, "-o", "json").out), &rows))
		for name, want := range fields {
			assert.Equal(t, want, rows[0][name], verb)
			assert.Equal(t, []string{want}, csvColumn(t, s.do(verb, destination, "-o", "csv"), name), verb)
		}
	}
}

func TestTimerCommandsTakeAnExchange(t *testing.T) {
	t.Parallel()
	for _, routingKey := range []string{"reminders", ""} {
		s, destination := newTimerFixture(t), timer.ToExchange("tracking", routingKey)
		s.repeat(destination, "nightly")
		s.leaving(destination, "stuck", never, 1)
		s.schedule(s.pool, "p:1", time.Hour, "for the queue")
		forQueue := s.listed()
		const lines = `{"key": "p:1", "delay": "1h"}` + "\n" + `{"key": "p:2", "delay": "1h"}`
		for _, step := range [][]string{
			{"schedule"},
			{"list"},
			{"schedules"},
			{"resend"},
			{"move", "p:1", "--delay", "2h"},
			{"move", "--prefix", "p:", "--by", "1h", "--yes"},
			{"cancel", "p:1", "--yes"},
			{"cancel", "--prefix", "p:", "--yes"},
			{"pause", "nightly"},
			{"resume", "nightly"},
			{"run", "nightly", "--yes"},
			{"end", "nightly", "--yes"},
		} {
			arguments := append([]string{step[0], "--exchange", "tracking", routingKey}, step[1:]...)
			r := commandWith(t, lines, s.line(arguments...)...)
			assert.Zero(t, r.code, "%q: %v", arguments, r)
			assert.NotContains(t, r.out, "no such", arguments)
		}
		assert.Equal(t, forQueue, s.listed())
		assert.Equal(t, exitUsage, s.do("list", "--exchange", "tracking").code)
		assert.Equal(t, exitUsage, s.do("cancel", "reminders", "p:1", "--exchange=", "--yes").code)
		assert.Equal(t, exitUsage, s.do("cancel", "reminders", "p:1", "--exchange=a~b", "--yes").code)
	}
}

func TestAMissingTimerLeadsToTheExchange(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	assert.Empty(t, s.do("cancel", "parcel.reminder", "p:1", "--yes").err)
	s.repeat(timer.ToExchange("tracking", "parcel.reminder"), "nightly")
	for _, r := range []ran{
		s.do("cancel", "parcel.reminder", "p:1", "--yes"),
		s.do("cancel", "tracking", "p:1", "--yes", "-o", "json"),
		s.do("cancel", "parcel.reminder", "--prefix", "p:", "--yes"),
		s.do("move", "parcel.reminder", "p:1", "--delay", "1h"),
		s.do("resend", "parcel.reminder"),
		s.do("pause", "parcel.reminder", "nightly"),
		s.do("list", "parcel.reminder"),
		s.do("schedules", "parcel.reminder"),
	} {
		assert.Contains(t, r.err, "--exchange tracking parcel.reminder")
	}
	assert.Contains(t, s.do("cancel", "misspelt", "p:1", "--yes").err, "--exchange NAME ROUTING-KEY")
	assert.Empty(t, s.do("cancel", "parcel.reminder", "p:1", "--exchange", "tracking", "--yes").err)
}

func TestAMissingKeyIsQuoted(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	require.Zero(t, s.feed("\ufeff"+`{"key": "a", "delay": "1h"}`+"\r\n"+`{"key": "b", "delay": "1h"}`+"\r\n").code)
	assert.Contains(t, s.do("cancel", "reminders", "a\r", "--yes").out, `"a\r"`)
	assert.Contains(t, s.do("move", "reminders", "\ufeffa", "--delay", "1h").out, `"\ufeffa"`)
	assert.Contains(t, s.do("cancel", "reminders", "--prefix", "a:\r", "--yes").out, `"a:\r"`)
	assert.Zero(t, s.do("cancel", "reminders", "a", "--yes").code)
	assert.Zero(t, s.do("cancel", "reminders", "b", "--yes").code)
}
