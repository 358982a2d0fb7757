package ladderui_test

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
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

const countOfFindings = `at("count-findings").innerText`

func TestASlowPageDoesNotCountTheFindingsOfAnEarlierInspection(t *testing.T) {
	t.Parallel()
	for name, path := range map[string]string{"overview": "", "findings": "findings"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, nil)
			var isSlow atomic.Bool
			s.proxyAPI(func(r *http.Request) {
				if isSlow.Load() && isForSurvey(r) {
					time.Sleep(2 * time.Second) // the page header does not wait so long
				}
			})
			for _, scripts := range []bool{false, true} {
				require.NoError(t, s.operator.Pause(testwait.Context(t), queue))
				s.await(path, "queue-paused")
				require.NoError(t, s.operator.Resume(testwait.Context(t), queue))
				s.until(func(r *ops.Report) bool { return len(r.Queues) == 1 && !r.Queues[0].Paused })

				isSlow.Store(true)
				page := s.open(path, scripts)
				page.sees("No problems found")
				isSlow.Store(false)
				assert.NotContains(t, page.text(), "Findings\n1")
				if scripts {
					page.waitFor(countOfFindings + ` === "0"`)
				}
			}
		})
	}
}

func TestAFindingThatAnotherReplicaLacksKeepsItsCount(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.await("", "No problems found")
	g := s.newGateway()
	page := s.openURL(g.url, true)
	page.renewOnlyOnRequest()
	page.renew()
	eval[string](page, `at("findings").innerHTML = "<article class=finding data-inspected>broker-restarted</article>"`)
	eval[string](page, `at("count-findings").innerHTML = "<b class=bad>1</b>"`)
	s.serve(s.operator, nil)
	g.use(s.server.Config.Handler.ServeHTTP)

	page.renew()
	assert.Contains(t, page.text(), "broker-restarted")
	assert.NotContains(t, page.text(), "No problems found")
	assert.Equal(t, "1", eval[string](page, countOfFindings))
}
