package ladderui_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/timer"
)

func TestFindingsIncludeTimers(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.operator = newSite(t, nil).operator
	s.restart(s.pool)
	require.NotContains(t, s.get("findings"), "timers and schedules")

	s.claimed(destination, "a", 1, "-infinity")
	for _, key := range []string{"overdue", "paused"} {
		_, err := s.timers.Repeat(t.Context(), s.pool, timer.Recurring{Destination: destination, Key: key, Cron: "0 8 1 1 *", Zone: "UTC"})
		require.NoError(t, err)
	}
	s.exec(`UPDATE ladder.recurring SET next = now() - interval '2 h', paused = key = 'paused'`)
	for _, path := range []string{"", "findings"} {
		_, page := s.ask(http.MethodGet, path, nil)
		contains(t, page, "overdue by 2h", "1 unsendable timer.", "1 paused schedule missed", `href="timers?unsendable=1"`, `href="schedules?stopped=1"`)
		require.NotContains(t, page, "No problems found")
	}

	s.restart(silentDatabase{})
	page := s.get("")
	contains(t, page, "Timers could not be checked", "Delayed")
	require.NotContains(t, page, "No problems found")
}

func TestFindingsAskForMigrateIfSchedulesWait(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.operator = newSite(t, nil).operator
	s.restart(s.pool)
	s.repeat(destination, "digest")
	s.exec(`DROP VIEW ladder.timers_version_4; DROP TABLE ladder.recurring_jobs; DROP FUNCTION ladder.remember_deleted_jobs CASCADE`)
	s.exec(`DROP VIEW ladder.timers_version_3; ALTER TABLE ladder.recurring DROP span_from, DROP span_for`)
	for _, path := range []string{"", "findings"} {
		_, page := s.ask(http.MethodGet, path, nil)
		contains(t, page, "No schedule runs until Migrate")
		require.NotContains(t, page, "SQLSTATE")
	}
	contains(t, s.get("schedules"), "digest")

	s.exec(`DELETE FROM ladder.recurring`)
	require.NotContains(t, s.get("findings"), "timers and schedules")
}
