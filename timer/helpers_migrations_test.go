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

// tablesOfVersion1 is the script that has created version 1 in users' databases.
//
//go:embed testdata/schema-e53f647.sql
var tablesOfVersion1 string

// newSiteOfVersion1 returns a site without the table of schedules.
func newSiteOfVersion1(t *testing.T) *site {
	t.Helper()
	s := newSite(t)
	s.run(`DROP SCHEMA ladder CASCADE;` + tablesOfVersion1)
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

// newSiteOfVersion2 returns a site whose schedules lack the columns for spans.
func newSiteOfVersion2(t *testing.T) *site {
	t.Helper()
	s := newSiteOfVersion1(t)
	require.NoError(t, s.migrate(timer.ThisRelease()[:2], s.pool))
	return s
}

// newSiteOfVersion3 returns a site without the table of jobs, and without the optional indexes.
func newSiteOfVersion3(t *testing.T) *site {
	t.Helper()
	s := newSiteOfVersion1(t)
	require.NoError(t, s.migrate(timer.ThisRelease()[:3], s.pool))
	return s
}
