package main

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

func TestInspectChecksTimers(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	flags, _ := at(t)
	do := func(arguments ...string) string {
		r := command(t, slices.Concat(flags, []string{"--schema", s.schema}, arguments)...)
		require.Equal(t, 0, r.code, r.out+r.err)
		return r.out
	}
	do("declare")
	assert.NotContains(t, do("inspect", "-o", "json"), `"timers"`)
	assert.NotContains(t, do("inspect"), "Timers and schedules were checked")
	for _, name := range []string{"inspect", "status"} {
		assert.Contains(t, do(name), "Timers were not checked, because LADDER_DATABASE is not set.")
		assert.NotContains(t, do(name, "--database", s.url), "Timers were not checked")
	}
	assert.Regexp(t, `All is well\.\s+Timers and schedules were checked`, do("inspect", "--database", s.url))

	s.exec(`DROP INDEX ladder.timers_due_name`)
	statement := "CREATE INDEX CONCURRENTLY timers_due_name ON "
	assert.Regexp(t, `\n  `+statement+`.*`+s.schema+`.*;\n`, do("inspect", "--database", s.url))

	s.leaving("reminders", "a", never, 1)
	s.repeat("reminders", "overdue")
	s.repeat("reminders", "paused")
	s.exec(`UPDATE ladder.recurring SET next = now() - interval '2 h', paused = key = 'paused'`)
	out := do("inspect", "--database", s.url)
	assert.Regexp(t, `(?s)overdue by 2h.*1 unsendable timer\..*list --unsendable.*1 paused schedule missed`, out)
	assert.NotContains(t, out, "All is well.")
	var report inspection
	require.NoError(t, json.Unmarshal([]byte(do("inspect", "--database", s.url, "-o", "json")), &report))
	assert.Empty(t, report.Findings)
	assert.EqualValues(t, 1, report.Timers.Unsendable)
	require.Len(t, report.Timers.MissingIndexes, 1)
	s.exec(report.Timers.MissingIndexes[0])
	assert.NotContains(t, do("inspect", "--database", s.url), statement)
	assert.Empty(t, do("verify", "--database", s.url))

	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = silent.Close() })
	out = do("inspect", "--database", "postgres://u:p@"+silent.Addr().String()+"/d")
	assert.Contains(t, out, "timers could not be checked: the database has not answered within 3s")
	assert.NotContains(t, out, "All is well.")
}

func TestUncheckedTimersAreAProblemInTheStatus(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	flags, _ := at(t)
	succeeding(t, flags)("declare")
	for says, arguments := range map[string][]string{
		"has not answered within 4s": {"--timeout=4s", "--database", "postgres://u:secret@" + silentAddress(t) + "/d"},
		"there are no timer tables":  {"--schema=misspelled", "--database", s.url},
	} {
		r := command(t, slices.Concat(flags, []string{"status", "-o", "json"}, arguments)...)
		assert.Equal(t, exitNegative, r.code, r.err)
		assert.NotContains(t, r.out, "secret")
		var shown statusJSON
		require.NoError(t, json.Unmarshal([]byte(r.out), &shown))
		i := slices.IndexFunc(shown.Problems, func(f ops.Finding) bool { return f.Code == "timers-unchecked" })
		require.GreaterOrEqual(t, i, 0, r.out)
		assert.Contains(t, shown.Problems[i].Problem, says)
	}
}

func TestStatusWaitsForADatabaseThatRestarts(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	flags, _ := at(t)
	succeeding(t, flags)("declare")
	database, err := url.Parse(s.url)
	require.NoError(t, err)
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	target := database.Host
	var all sync.WaitGroup
	defer all.Wait()
	defer func() { _ = listener.Close() }()
	all.Go(func() {
		const dropped = 3 // more than one attempt of pgx needs
		for n := 0; ; n++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			if n >= dropped {
				forward(client, target)
			}
			_ = client.Close()
		}
	})
	database.Host = listener.Addr().String()
	r := command(t, slices.Concat(flags, []string{"--schema", s.schema, "--database", database.String(), "status"})...)
	assert.Zero(t, r.code, r.out)
	assert.Contains(t, r.out, "All is well.")
}

// forward connects a client to the target, until the client leaves.
func forward(client net.Conn, target string) {
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	var answers sync.WaitGroup
	answers.Go(func() {
		_, _ = io.Copy(client, server)
		_ = client.Close()
	})
	_, _ = io.Copy(server, client)
	_ = server.Close()
	answers.Wait()
}

func TestStatusNamesTheRemedyForTimersThatAreBackingOff(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.leaving("reminders", "a", never, 13)
	s.exec(`UPDATE ladder.outbox SET due = now() - interval '1 h', retry_at = now() + interval '45 min'`)
	flags, _ := at(t)
	require.Zero(t, command(t, slices.Concat(flags, []string{"declare"})...).code)
	status := command(t, slices.Concat(flags, []string{"--schema", s.schema, "--database", s.url, "status"})...)
	assert.Regexp(t, `(?s)keeps failing for 1 timer.*list --until 0s.*timers resend DESTINATION`, status.out)
	list := s.do("list", "--until", "0s")
	assert.Contains(t, list.out, "too large")
	assert.Contains(t, list.err, "`ladder timers resend reminders`")
	assert.JSONEq(t, `{"resent": 1}`, s.do("resend", "reminders", "-o", "json").out)
}

func TestProblemsOfTimers(t *testing.T) {
	t.Parallel()
	assert.Empty(t, (&timersCheck{Status: &timer.Status{Overdue: time.Minute}}).problems())
	assert.Contains(t, (&timersCheck{Status: &timer.Status{SchedulesUnseen: true}}).unseen()[0], "schedules, because")
}

func TestInspectNamesSchedulesWhoseRunsAreParked(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	flags, address := at(t)
	do := func(arguments ...string) ran {
		return command(t, slices.Concat(flags, []string{"--schema", s.schema}, arguments)...)
	}
	named := func(arguments ...string) []parkedSchedule {
		var report inspection
		require.NoError(t, json.Unmarshal([]byte(do(append([]string{"inspect", "-o", "json"}, arguments...)...).out), &report))
		return report.ParkedSchedules
	}
	require.Zero(t, do("declare", "--consumer", "billing=billing").code)
	for _, destination := range []string{"billing", "removed", "unread", timer.ToExchange("events", "billing")} {
		s.repeat(destination, "app:nightly")
	}
	assert.Empty(t, named("--database", s.url), "nothing is parked")

	_, err := s.timers.RunNow(t.Context(), s.pool, "removed", "app:nightly")
	require.NoError(t, err)
	l, err := ladder.New(ladder.Config{Levels: 5, Unit: 100 * time.Millisecond})
	require.NoError(t, err)
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{address}}})
	require.NoError(t, err)
	relay, err := s.timers.NewRelay(s.pool, publisher, timer.RelayConfig{})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- ladder.Run(ctx, publisher, ladder.Task(relay.Run)) }()
	defer func() {
		stop()
		assert.NoError(t, <-done)
	}()

	eventually(t, func() bool { return len(named()) > 0 })
	assert.Regexp(t, `schedule "app:nightly" for removed find no queue, and are parked\.\n.*ladder timers end .*removed app:nightly`, do("inspect").out)
	eventually(t, func() bool {
		return slices.Equal(named("--database", s.url), []parkedSchedule{{"removed", "app:nightly"}, {"unread", "app:nightly"}})
	})
}

func TestStatusAsksForMigrate(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	flags, _ := at(t)
	do := func(arguments ...string) ran {
		return command(t, slices.Concat(flags, []string{"--schema", s.schema, "--database", s.url}, arguments)...)
	}
	require.Zero(t, do("declare").code)
	assert.NotContains(t, do("status").out, "outdated")
	s.repeat("reminders", "yearly")
	s.exec(`DROP VIEW ladder.timers_version_4; DROP TABLE ladder.recurring_jobs; DROP FUNCTION ladder.remember_deleted_jobs CASCADE`)
	s.exec(`DROP VIEW ladder.timers_version_3; ALTER TABLE ladder.recurring DROP span_from, DROP span_for`)
	status := do("status")
	assert.Equal(t, 1, status.code)
	assert.Regexp(t, `No schedule runs until\s+Migrate`, status.out)
	assert.Contains(t, do("status", "-o", "json").out, `"schedules-blocked"`)
	assert.Regexp(t, `(?s)No schedule runs until.*owner`, do("inspect").out)

	// A user who has no schedules gets a hint, and no alarm.
	for _, change := range []string{`DELETE FROM ladder.recurring`, `DROP TABLE ladder.recurring; DROP VIEW ladder.timers_version_2`} {
		s.exec(change)
		status = do("status")
		assert.Zero(t, status.code, change)
		assert.Contains(t, status.out, "The timer tables are outdated.", change)
		assert.Contains(t, do("inspect").out, "All is well.", change)
	}
}
