package timer

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// migrateRetryDelay lets other programs use the tables between two attempts to lock them.
const migrateRetryDelay = time.Second

// Migration returns SQL statements for a migration tool. They create the tables, or upgrade them
// from any version. Running them again changes nothing. Unlike [Timers.Migrate], they always lock
// the tables, and wait for that as long as the tool's lock_timeout allows.
func (t *Timers) Migration() string { return t.migration(schemaSteps) }

func (t *Timers) migration(steps []schemaStep) string {
	var script strings.Builder
	for _, lock := range locksSQL(steps) {
		script.WriteString("DO $$ BEGIN " + lock + " END $$;\n")
	}
	for i, s := range steps {
		script.WriteString(s.sql + recordVersionSQL(i+1))
	}
	return t.inSchema(script.String())
}

// Migrate creates the tables, or upgrades them to the version of this release. If they are up to
// date or newer, it locks nothing. Several programs can call it at the same time, and programs of
// older releases keep working.
//
// To create the tables, the user must own the schema, or be allowed to create it. To upgrade them,
// the user must also own the tables. For other users, and on a read-only connection, Migrate leaves
// existing tables as they are and returns nil. Only features that need the upgrade then fail.
//
// An upgrade takes effect completely or not at all. If open transactions block it, Migrate lets
// other statements pass and retries until ctx ends. In a transaction, call Migrate first and commit
// soon: changed tables stay locked until then.
func (t *Timers) Migrate(ctx context.Context, db DB) error { return t.store.Upgrade(ctx, db) }

func (p postgres) Upgrade(ctx context.Context, db DB) error { return p.migrate(ctx, db, schemaSteps) }

func (t *Timers) migrate(ctx context.Context, db DB, steps []schemaStep) error {
	if needed, err := t.needsMigration(ctx, db, len(steps)); !needed {
		return err
	}
	// A DO block makes the migration one atomic statement, because DB only offers QueryRow.
	attempt := t.inSchema("DO $migration$ " + attemptSQL(steps) + " $migration$")
	for {
		if err := ignoreNoRows(db.QueryRow(ctx, attempt).Scan()); err != nil {
			resetPoolIfReadOnly(db, err)
			return fmt.Errorf("ladder: migrating schema %q to version %d: %w", t.config.Schema, len(steps), err)
		}
		if needed, err := t.needsMigration(ctx, db, len(steps)); !needed {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("ladder: open transactions block the migration of schema %q: %w", t.config.Schema, ctx.Err())
		case <-time.After(migrateRetryDelay):
		}
	}
}

// mayUpgradeSQL is the condition that the session can change the existing tables.
const mayUpgradeSQL = `NOT current_setting('transaction_read_only')::bool
AND has_schema_privilege(to_regnamespace('ladder')::oid, 'CREATE')
AND NOT EXISTS (SELECT FROM pg_class WHERE oid IN (to_regclass('ladder.timers'), to_regclass('ladder.recurring')) AND NOT pg_has_role(relowner, 'USAGE'))`

// needsMigration reports whether the tables are missing, or db can upgrade them to version.
func (t *Timers) needsMigration(ctx context.Context, db DB, version int) (bool, error) {
	var needed bool
	err := t.queryRow(ctx, db, fmt.Sprintf("SELECT %s OR (%s AND %s)", isBelowVersionSQL(1), isBelowVersionSQL(version), mayUpgradeSQL)).Scan(&needed)
	return needed && err == nil, err
}

// beginAttemptSQL and endAttemptSQL enclose one attempt to migrate. They set a short lock_timeout,
// because other sessions' statements queue behind a waiting lock. The timeout expires well before
// those sessions check for a deadlock. The exception handler then releases all locks, and leaves
// the caller's transaction usable.
//
// All releases use the same advisory lock. A session that has waited for this lock does not see
// tables that were created meanwhile, until a new table lock refreshes its catalog cache. The call
// of pg_relation_size takes and releases such a lock, on a table that is hardly ever used.
const (
	beginAttemptSQL = `DECLARE callers_timeout text := current_setting('lock_timeout');
BEGIN
PERFORM set_config('lock_timeout', least(200, ceil(extract(epoch FROM current_setting('deadlock_timeout')::interval) * 1000 / 5))::text, true);
PERFORM pg_advisory_xact_lock(7161727);
PERFORM pg_relation_size('pg_catalog.pg_ts_template');
`
	endAttemptSQL = `PERFORM set_config('lock_timeout', callers_timeout, true);
EXCEPTION WHEN lock_not_available THEN NULL;
END`
)

// locksSQL returns PL/pgSQL statements that lock each table that a pending step alters. They must
// run before the first step, because waiting for a lock between steps could make other sessions
// fail with a deadlock.
func locksSQL(steps []schemaStep) (locks []string) {
	for _, table := range lockOrder {
		for i, s := range steps {
			if s.alters == table {
				locks = append(locks, fmt.Sprintf("IF %s AND to_regclass('%s') IS NOT NULL THEN LOCK TABLE %[2]s; END IF;", isBelowVersionSQL(i+1), table))
			}
		}
	}
	return locks
}

// attemptSQL returns a PL/pgSQL block that runs all missing steps, or none if a table is busy.
func attemptSQL(steps []schemaStep) string {
	var body strings.Builder
	for _, lock := range locksSQL(steps) {
		body.WriteString(lock + "\n")
	}
	for i, s := range steps {
		fmt.Fprintf(&body, "IF %s THEN\n%s%sEND IF;\n", isBelowVersionSQL(i+1), s.sql, recordVersionSQL(i+1))
	}
	return beginAttemptSQL + body.String() + endAttemptSQL
}
