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

const hideRelationSize = `REVOKE EXECUTE ON FUNCTION pg_relation_size(regclass), pg_relation_size(regclass, text) FROM PUBLIC`

// revocations take away what a relay can do without.
var revocations = map[string]string{
	"version":          hideVersion,
	"pg_relation_size": hideRelationSize,
	"set_config":       `REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC`,
	"transaction id":   `REVOKE EXECUTE ON FUNCTION pg_current_xact_id_if_assigned() FROM PUBLIC`,
	"catalogs":         `REVOKE SELECT ON ALL TABLES IN SCHEMA pg_catalog FROM PUBLIC`,
}

// storeDueRows stores a punctual timer, a late one, and a schedule that is due.
func (s *site) storeDueRows() {
	s.Helper()
	s.schedule(timer.Timer{Destination: "mail"})
	s.schedule(timer.Timer{Destination: "mail", At: time.Now().Add(-20 * time.Second)})
	s.repeat(timer.Recurring{Key: "yearly", Cron: "@yearly"})
	s.run(`UPDATE ladder.recurring SET next = now()`)
}

func TestRelayDoesWithoutRevokedFunctions(t *testing.T) {
	t.Parallel()
	for name, revoke := range revocations {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			owner, user := newSiteWithUser(t)
			owner.run(revoke)
			owner.storeDueRows()
			require.NoError(t, user.timers.Migrate(t.Context(), user.pool))
			_, err := user.timers.Status(t.Context(), user.pool)
			require.NoError(t, err)

			logged := make(brokertest.Log, 100)
			observer := newWatcher()
			inbox := clockSite{user}.start(timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil)), Observer: observer})
			inbox.wait(t, 3)
			require.True(t, testwait.Poll(testwait.Limit, func() bool {
				return owner.count("outbox") == 0 && observer.look(func() bool { return observer.reports > 0 })
			}))
			require.NotContains(t, strings.Join(linesOf(logged), ""), "failed")
		})
	}
}

func TestRunningRelayDoesWithoutRevokedFunctions(t *testing.T) {
	t.Parallel()
	owner, user := newSiteWithUser(t)
	inbox := clockSite{user}.start(timer.RelayConfig{})
	owner.schedule(timer.Timer{Destination: "mail"})
	inbox.wait(t, 1)
	for _, revoke := range revocations {
		owner.run(revoke)
	}
	owner.storeDueRows()
	inbox.wait(t, 4)
}

// Without the table's size, nothing shows that an unreadable table is empty.
func TestSchedulesAreUnseenIfTheirSizeIsHiddenToo(t *testing.T) {
	t.Parallel()
	owner, user := newSiteWithUser(t)
	isUnseen := func() bool {
		tx := user.openTx()
		status, err := user.timers.Status(t.Context(), tx)
		require.NoError(t, err)
		require.NoError(t, tx.Commit(t.Context()))
		return status.SchedulesUnseen
	}
	owner.run(`REVOKE ALL ON ladder.recurring FROM ladder_user`)
	require.False(t, isUnseen())
	owner.run(hideRelationSize)
	require.True(t, isUnseen())
}
