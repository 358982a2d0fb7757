package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// beforeSchedules is the last release with version 1 of the tables.
const beforeSchedules = "0f24ccf"

func TestTimersOfAReleaseFlowBeforeAndAfterMigrate(t *testing.T) {
	t.Parallel()
	all := releases(t)
	program := all[slices.IndexFunc(all, func(tr tree) bool { return tr.name == beforeSchedules })].program(t, "timing")
	s, ctx := newSite(t), t.Context()
	old := s.deploy(t, program)
	timers, pool := s.relay(t)
	schedule := func(body string) string {
		scheduled, err := timers.Schedule(ctx, pool, timer.Timer{Destination: "mail", Body: []byte(body)})
		require.NoError(t, err)
		return "scheduled " + scheduled.MessageID
	}
	own := []string{schedule("new"), schedule("too large for the new relay")}
	nightly := timer.Recurring{Destination: "mail", Key: "nightly", Cron: "@daily", Body: []byte("run")}
	_, err := timers.Repeat(ctx, pool, nightly)
	require.ErrorContains(t, err, "call Migrate")

	require.NoError(t, timers.Migrate(ctx, pool))
	_, err = timers.Repeat(ctx, pool, nightly)
	require.NoError(t, err)
	_, err = pool.Exec(ctx, `UPDATE `+s.schema+`.recurring SET next = now()`)
	require.NoError(t, err)
	_, err = timers.RunNow(ctx, pool, "mail", "nightly")
	require.NoError(t, err)
	restarted := s.deploy(t, program) // it calls its own Migrate
	own = append(own, schedule("new"), schedule("too large for the new relay"))
	old.stop()

	own = append(append(own, old.lines()...), restarted.lines()...)
	assert.EventuallyWithT(t, func(t *assert.CollectT) {
		received, runs := map[string]bool{}, map[string]bool{}
		for _, line := range append(old.lines(), restarted.lines()...) {
			if words := strings.Fields(line); len(words) > 2 && words[0] == "received" {
				received[words[1]] = true
				if words[2] == "run" {
					runs[words[1]] = true
				}
			}
		}
		for _, line := range own {
			if id, ok := strings.CutPrefix(line, "scheduled "); ok {
				require.True(t, received[id], brokertest.LostOrEarly+"timer %s", id)
			}
		}
		assert.GreaterOrEqual(t, len(runs), 2, "the run that was due, and the added one")
	}, 2*testwait.Limit, 200*time.Millisecond)
}

// crontabOnly is the last release that reads nothing but crontab(5).
const crontabOnly = "a564a91"

func TestAnOlderRelayReportsSchedulesThatItCannotRead(t *testing.T) {
	t.Parallel()
	all := releases(t)
	release := all[slices.IndexFunc(all, func(tr tree) bool { return tr.name == crontabOnly })]
	program, command := release.program(t, "timing"), release.command(t)
	s, ctx := newSite(t), t.Context()
	old := s.deploy(t, program)
	timers, pool := s.timers(t)
	require.NoError(t, timers.Migrate(ctx, pool))
	newer := []string{
		"@every 45m", "@every 2w from 2027-01-04 09:00", "0 9 L * *", "0 9 L-2 * *", "0 9 15W * *", "0 9 * * FRIL", "0 9 * * 1#2",
		"0 9 ? * MON", "0/15 * * * *", "0 22-6 * * *", "0 9 * * FRI-MON", "CRON_TZ=Asia/Tokyo 0 9 * * *", "0 0 9 * * *",
	}
	for i, cron := range append(newer, "0 9 * * *") {
		_, err := timers.Repeat(ctx, pool, timer.Recurring{Destination: "mail", Key: cron, Cron: cron, Body: fmt.Append(nil, "run", i)})
		require.NoError(t, err)
	}
	_, err := pool.Exec(ctx, `UPDATE `+s.schema+`.recurring SET next = now() - interval '2 min'`)
	require.NoError(t, err)
	lines := func(part string) []string {
		return slices.DeleteFunc(old.lines(), func(line string) bool { return !strings.Contains(line, part) })
	}
	runs := func() (bodies []string) {
		for _, line := range lines(" run") {
			if words := strings.Fields(line); len(words) == 3 && words[0] == "received" && !slices.Contains(bodies, words[2]) {
				bodies = append(bodies, words[2])
			}
		}
		return bodies
	}

	require.Eventually(t, func() bool {
		return len(runs()) > 0 && len(lines("ERROR timer relay: cannot read a schedule, and does not run it: upgrade")) == len(newer)
	}, testwait.Limit, 100*time.Millisecond)
	require.Equal(t, []string{fmt.Sprint("run", len(newer))}, runs())
	// The old relay's metric comes from the same query as this report.
	out, _ := s.run(t, command, "inspect", "--levels", "4")
	require.Contains(t, out, "A timer or schedule is overdue by")

	s.relay(t)
	require.Eventually(t, func() bool { return len(runs()) == len(newer)+1 }, testwait.Limit, 100*time.Millisecond, brokertest.LostOrEarly+"runs")
}

func (s site) timers(t *testing.T) (*timer.Timers, *pgxpool.Pool) {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), s.database)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	timers, err := timer.New(timer.Config{Schema: s.schema})
	require.NoError(t, err)
	return timers, pool
}

// relay runs a relay of the working tree, which gives up on bodies of more than ten bytes.
func (s site) relay(t *testing.T) (*timer.Timers, *pgxpool.Pool) {
	t.Helper()
	timers, pool := s.timers(t)
	l, err := ladder.New(ladder.Config{Levels: 4})
	require.NoError(t, err)
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{s.url}}, MaxMessageBytes: 10})
	require.NoError(t, err)
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	require.NoError(t, err)
	done := make(chan error)
	go func() { done <- relay.Run(t.Context()) }()
	t.Cleanup(func() {
		assert.NoError(t, <-done)
		assert.NoError(t, publisher.Close(context.Background()))
	})
	return timers, pool
}
