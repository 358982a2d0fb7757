package timer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func requireMisleadingZonesRefused(t *testing.T, timers *timer.Timers, db timer.DB) {
	t.Helper()
	const (
		eastern  = `Zone "EST" has no daylight saving time: use America/New_York, or America/Panama for the same offset all year`
		mountain = `Zone "MST" has no daylight saving time: use America/Denver, or America/Phoenix for the same offset all year`
	)
	for _, test := range []struct{ cron, zone, want string }{
		{"0 9 * * *", "EST", eastern},
		{"0 9 * * *", "MST", mountain},
		{"CRON_TZ=EST 0 9 * * *", "", eastern},
		{"cron_tz=EST @daily", "EST", eastern},
		{" Tz=MST @every 1d", "", mountain},
		{"TZ=est @daily", "", "letter case matters"},
		{"@daily", "Mst", "letter case matters"},
	} {
		r := timer.Recurring{Destination: "mail", Key: "job:1", Cron: test.cron, Zone: test.zone}
		_, err := timers.Repeat(t.Context(), db, r)
		require.ErrorIs(t, err, timer.ErrInvalidSchedule)
		require.ErrorContains(t, err, test.want)

		_, err = timers.SyncSchedules(t.Context(), db, "job:", append(jobs("mail job:0"), r))
		require.ErrorIs(t, err, timer.ErrInvalidSchedule)
		require.ErrorContains(t, err, test.want)
		require.ErrorContains(t, err, `key "job:1"`)
	}
	stored, err := timers.Schedules(t.Context(), db, "mail", timer.ListOptions{})
	require.NoError(t, err)
	require.Empty(t, stored)

	for _, zone := range []string{"America/New_York", "America/Panama", "America/Denver", "America/Phoenix", "EST5EDT"} {
		_, err := timers.Repeat(t.Context(), db, timer.Recurring{Destination: "mail", Key: "job:1", Cron: "@daily", Zone: zone})
		require.NoError(t, err)
	}
}

func TestMisleadingZonesAreRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	requireMisleadingZonesRefused(t, s.timers, s.pool)
}

func TestMisleadingZonesAreRefusedInMemory(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, newLadder(t), func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		requireMisleadingZonesRefused(t, timertest.New(t, b, timer.Config{}), nil)
	})
}

func TestAStoredScheduleKeepsItsMisleadingZone(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	list := append(numberedJobs(2500), jobs("other job:Ä", "other job:Ö", "other job:Ö1")...)
	s.sync(s.pool, "job:", list)
	s.run(`UPDATE ladder.recurring SET zone = 'EST' WHERE key <> 'job:Ö'`)
	for i := range list {
		list[i].Zone = "EST"
	}
	_, err := s.timers.SyncSchedules(t.Context(), s.pool, "job:", list)
	require.ErrorIs(t, err, timer.ErrInvalidSchedule)
	require.ErrorContains(t, err, `(destination "other", key "job:Ö")`)

	s.run(`UPDATE ladder.recurring SET zone = 'EST'`)
	require.Equal(t, "[] []", s.sync(s.pool, "job:", list))
	require.True(t, s.repeat(timer.Recurring{Key: "job:1", Cron: "TZ=EST 0 9 * * *"}))

	for _, r := range []timer.Recurring{
		{Destination: "mail", Key: "job:1", Cron: "@daily", Zone: "MST"},
		{Destination: "mail", Key: "job:", Cron: "@daily", Zone: "EST"},
		{Destination: "other", Key: "job:1", Cron: "@daily", Zone: "EST"},
	} {
		_, err := s.timers.Repeat(t.Context(), s.pool, r)
		require.ErrorIs(t, err, timer.ErrInvalidSchedule, r)
	}

	runs, err := list[0].NextRuns(time.Date(2030, time.July, 1, 0, 0, 0, 0, time.UTC), 1)
	require.NoError(t, err)
	require.Equal(t, 5, runs[0].UTC().Hour())
}

func TestRelaysRunAStoredScheduleWithAMisleadingZone(t *testing.T) {
	s := withClock(newSite(t), "2021-07-01T00:00Z")
	s.repeat(timer.Recurring{Key: "a", Cron: "0 9 * * *", Zone: "America/Panama"})
	s.run(`UPDATE ladder.recurring SET zone = 'EST'`)
	inbox := s.start(timer.RelayConfig{})
	s.pass("2021-07-01T14:00Z")
	require.Equal(t, []string{"a 07-01 09:00 EST to 07-02 09:00"}, s.spans(inbox))
}
