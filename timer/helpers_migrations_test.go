package timer_test

import (
	_ "embed"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

//go:embed testdata/schema-e53f647.sql
var oldMigration string

// oldMigrate is the statement of Migrate in e53f647.
var oldMigrate = `DO $$ BEGIN IF to_regclass('ladder.handled') IS NULL THEN PERFORM pg_advisory_xact_lock(7161727);
` + oldMigration + `END IF; END $$`

// newOldSite returns a site with the tables of e53f647.
func newOldSite(t *testing.T) *site {
	t.Helper()
	s := newSite(t)
	s.run(`DROP SCHEMA ladder CASCADE;` + oldMigration)
	return s
}

func (s *site) migrate(r timer.Release, db timer.DB) error {
	return r.Migrate(testwait.Context(s), s.timers, db)
}

func (s *site) requireVersion(version int) {
	s.Helper()
	const newest = `SELECT coalesce(max(substring(viewname, '^timers_version_(\d+)$')::int), 1) FROM pg_views WHERE schemaname = 'ladder'`
	require.Equal(s, fmt.Sprint(version), s.ask(s.pool, newest))
}

// awaitLock waits until a session waits for a table.
func (s *site) awaitLock(table string) {
	s.Helper()
	require.Eventually(s, func() bool {
		return s.ask(s.pool, `SELECT count(*) FROM pg_locks WHERE NOT granted AND relation = '`+table+`'::regclass`) != "0"
	}, testwait.Limit, 5*time.Millisecond)
}

// newSiteOfVersion2 returns a site with the tables of a564a91.
func newSiteOfVersion2(t *testing.T) *site {
	t.Helper()
	s := newOldSite(t)
	require.NoError(t, s.migrate(timer.ThisRelease()[:2], s.pool))
	return s
}
