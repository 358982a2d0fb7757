package timer_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// outdatedSites create the tables as they stood after each step but the last.
var outdatedSites = map[string]func(*testing.T) *site{"version 1": newSiteOfVersion1, "version 2": newSiteOfVersion2}

// storeScheduleOfVersion2 stores a monthly schedule, whose next run is on the 15th of February.
const storeScheduleOfVersion2 = `INSERT INTO ladder.recurring (destination, key, cron, zone, skip_late, next, content_type, headers, body)
VALUES ('mail', 'a', '` + onThe15th + `', 'UTC', '0', '2021-02-15Z', '', '{}', 'a')`

func (s *site) status() timer.Status {
	s.Helper()
	status, err := s.timers.Status(testwait.Context(s), s.pool)
	require.NoError(s, err)
	return status
}

func TestStoringSchedulesNeedsMigrate(t *testing.T) {
	for name, newOutdated := range outdatedSites {
		t.Run(name, func(t *testing.T) {
			s := newOutdated(t)
			list := jobs("mail job:a")
			_, err := s.timers.Repeat(t.Context(), s.pool, list[0])
			require.ErrorContains(t, err, "call Migrate")
			_, err = s.timers.SyncSchedules(t.Context(), s.pool, "job:", list)
			require.ErrorContains(t, err, "call Migrate")
			require.Equal(t, timer.Status{NeedsMigrate: true}, s.status())

			require.NoError(t, s.timers.Migrate(testwait.Context(t), s.pool))
			require.Equal(t, "[{mail job:a}] []", s.sync(s.pool, "job:", list))
			require.Zero(t, s.status())
		})
	}
}

func TestTimersNeedNoMigrate(t *testing.T) {
	for name, newOutdated := range outdatedSites {
		t.Run(name, func(t *testing.T) {
			s := newOutdated(t)
			if name == "version 2" { // an ended schedule stays in the table's file
				s.run(storeScheduleOfVersion2)
				require.True(t, s.do(s.timers.EndRepeat, "a"))
			}
			fates := map[string]fate{}
			store := func(at time.Time) { fates[s.schedule(timer.Timer{Destination: "mail", At: at}).MessageID] = delivered }
			store(time.Time{})
			s.claim(1)
			s.run(`UPDATE ladder.outbox SET retry_at = now()`)
			store(time.Now().Add(-20 * time.Second))
			store(time.Now())
			store(time.Time{})

			logged := make(brokertest.Log, 100)
			observer := newWatcher()
			inbox := clockSite{s}.start(timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil)), Observer: observer})
			inbox.wait(t, len(fates))
			require.True(t, testwait.Poll(testwait.Limit, func() bool { return observer.look(func() bool { return observer.reports > 0 }) }))
			s.expect(inbox, fates, nil)
			require.Empty(t, linesOf(logged))
			require.False(t, s.status().SchedulesBlocked)
		})
	}
}

func TestStoredRunsWaitForMigrate(t *testing.T) {
	s := withClock(newSiteOfVersion2(t), "2021-02-15T03:00Z")
	s.run(storeScheduleOfVersion2)
	require.Equal(t, timer.Status{Overdue: 3 * time.Hour, NeedsMigrate: true, SchedulesBlocked: true}, s.status())
	_, err := s.timers.SyncSchedules(t.Context(), s.pool, "a:", nil)
	require.ErrorContains(t, err, "call Migrate")

	logged := make(brokertest.Log, 100)
	observer := newWatcher()
	inbox := s.start(timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil)), Observer: observer})
	require.Contains(t, logged.WaitFor(t, ""), "cannot run schedules: call Migrate")
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return observer.lastOverdue() >= 3*time.Hour }))
	require.Empty(t, s.spans(inbox), "a timer arrives, but no run")
	require.Equal(t, "02-15 00:00 UTC", s.next("a"))

	s.setClock("2021-03-20T00:00Z")
	require.NoError(t, s.timers.Migrate(testwait.Context(t), s.pool))
	s.pass("2021-03-20T00:00Z")
	s.pass("2021-04-15T00:00Z")
	require.Equal(t, []string{"a 02-15 00:00 UTC to 04-15 00:00", "a 04-15 00:00 UTC to 05-15 00:00"}, s.spans(inbox))
	require.Zero(t, s.status())
	require.NotContains(t, strings.Join(linesOf(logged), ""), "failed")
}

func TestNoRecoveryIsLoggedWhileSchedulesAreBlocked(t *testing.T) {
	s := newSiteOfVersion2(t)
	s.run(storeScheduleOfVersion2)
	logged := make(brokertest.Log, 100)
	inbox := clockSite{s}.start(timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	logged.WaitFor(t, "cannot run schedules")

	s.run(`ALTER TABLE ladder.outbox ADD CONSTRAINT refuses CHECK (false)`)
	s.schedule(timer.Timer{Destination: "mail"})
	logged.WaitFor(t, "retrying")
	s.run(`ALTER TABLE ladder.outbox DROP CONSTRAINT refuses`)
	inbox.wait(t, 1)
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return s.count("outbox") == 0 }))
	require.NotContains(t, strings.Join(linesOf(logged), ""), "recovered")
}
