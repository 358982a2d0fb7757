package timer

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"strings"
	"time"
)

// A schemaStep upgrades the tables by one version.
type schemaStep struct {
	sql      string // statements, each with its semicolon
	alters   string // the existing table that sql changes, if any: one of lockOrder
	lockMode string // of that table, if readers can go on meanwhile
	indexes  []optionalIndex
}

// statements returns all the SQL of a step, for the script of Timers.Migration.
func (s schemaStep) statements() string {
	all := []string{s.sql}
	for _, x := range s.indexes {
		all = append(all, x.buildSQL())
	}
	return strings.Join(all, "")
}

//go:embed schema.sql
var firstSchema string

//go:embed recurring.sql
var recurringSchema string

//go:embed spans.sql
var spansSchema string

//go:embed jobs.sql
var jobsSchema string

// schemaSteps create version 1 of the tables, version 2, and so on. During a deployment, the last
// release runs on the new tables, so a change must follow these rules:
//
//   - Append a step, and add its checksum to TestReleasedStepsNeverChange. Never edit old steps.
//   - Only add: tables, triggers, indexes that are not unique, and columns that are nullable or
//     have a constant default. Statements name their columns, and never use *.
//   - Write IF NOT EXISTS, because the script from Timers.Migration runs all steps again.
//   - End a line with a semicolon only at the end of a statement. Migration tools split there.
//   - Be quick. The altered table is locked until the commit, so add an index as an optionalIndex.
var schemaSteps = []schemaStep{
	{sql: firstSchema},
	{sql: recurringSchema},
	{sql: spansSchema, alters: "ladder.recurring"},
	{
		sql:      jobsSchema,
		alters:   "ladder.recurring",
		lockMode: "SHARE ROW EXCLUSIVE",
		indexes:  []optionalIndex{scheduleKeyIndex, dueNameIndex},
	},
}

// schedulesVersion is the first version that has all the columns that schedules need.
const schedulesVersion = 3

// lockOrder is the order in which handlers and relays use the tables.
var lockOrder = []string{"ladder.handled", "ladder.recurring", "ladder.timers", "ladder.outbox"}

// versionRelation returns the name of a relation that exists only if the tables have at least the
// given version. After version 1, that relation is an empty view.
//
// The version is stored as a name because looking up a name needs no grant on a table and takes no
// lock. Unlike reading a row or a comment, the lookup also sees the latest state in a REPEATABLE
// READ transaction.
func versionRelation(version int) string {
	if version == 1 {
		return "ladder.handled"
	}
	return fmt.Sprintf("ladder.timers_version_%d", version)
}

// isBelowVersionSQL returns the condition that the tables are missing or older than version.
func isBelowVersionSQL(version int) string {
	return "to_regclass('" + versionRelation(version) + "') IS NULL"
}

// recordVersionSQL returns the statement that records a version by creating a view. The view
// selects from ladder.timers, so that the table cannot be dropped without the view.
func recordVersionSQL(version int) string {
	if version == 1 {
		return ""
	}
	return "\nCREATE OR REPLACE VIEW " + versionRelation(version) + " AS SELECT FROM ladder.timers LIMIT 0;\n"
}

// access describes what the database user can do with the table of schedules. Version 1 lacks that
// table, and a user who needs only timers may have no grant on it.
type access struct {
	isOutdated bool // the tables are below schedulesVersion
	canRead    bool // the table exists, and the user has the SELECT privilege
	canUpdate  bool // the user has both SELECT and UPDATE
	// hidesSchedules is true if the user cannot read the table, and the table may have schedules.
	hidesSchedules bool
}

// accessSQL works even if the table is missing, or the user has no grant on it.
var accessSQL = `
SELECT r IS NOT NULL, ` + isBelowVersionSQL(schedulesVersion) + `, coalesce(has_table_privilege(r, 'SELECT'), false),
    coalesce(has_table_privilege(r, 'SELECT') AND has_table_privilege(r, 'UPDATE'), false)
FROM to_regclass('ladder.recurring') AS r`

func (t *Timers) scheduleAccess(ctx context.Context, db DB) (a access, err error) {
	var exists bool
	err = db.QueryRow(ctx, t.inSchema(accessSQL)).Scan(&exists, &a.isOutdated, &a.canRead, &a.canUpdate)
	if err == nil && exists && !a.canRead {
		a.hidesSchedules, err = t.mayHaveSchedules(ctx, db)
	}
	return a, withoutPassword(err)
}

// mayHaveSchedules reports whether schedules may be stored, and needs no grant on their table. It
// returns false only if the table's file is empty. It first asks whether the user may see the
// file's size, because a refusal would abort the caller's transaction.
func (t *Timers) mayHaveSchedules(ctx context.Context, db DB) (mayHave bool, err error) {
	var seesSize bool
	err = db.QueryRow(ctx, `SELECT has_function_privilege('pg_relation_size(regclass, text)', 'EXECUTE')`).Scan(&seesSize)
	if err != nil || !seesSize {
		return true, err
	}
	err = db.QueryRow(ctx, t.inSchema(`SELECT pg_relation_size('ladder.recurring', 'main') > 0`)).Scan(&mayHave)
	return mayHave, err
}

// migrateRetryDelay lets other programs use the tables between two attempts to lock them.
const migrateRetryDelay = time.Second

// Migration returns an SQL script for a migration tool. The script creates the tables, or upgrades
// them from any version. Running it again changes nothing. Unlike [Timers.Migrate], the script
// always locks the tables, and waits for the locks as long as the tool's lock_timeout allows.
func (t *Timers) Migration() string { return t.migration(schemaSteps) }

func (t *Timers) migration(steps []schemaStep) string {
	var script strings.Builder
	for _, lock := range locksSQL(steps, optionalIndex.lockSQL) {
		script.WriteString("DO $$ BEGIN " + lock + " END $$;\n")
	}
	for i, s := range steps {
		script.WriteString(s.statements() + recordVersionSQL(i+1))
	}
	return t.inSchema(script.String())
}

// Migrate creates the tables, or upgrades them to the version of this release. If the tables are up
// to date or newer, Migrate locks nothing. Several programs can call Migrate at the same time, and
// programs that use the previous release keep working.
//
// To create the tables, the user must own the schema, or be allowed to create it. To upgrade them,
// the user must also own the tables. For other users, and on a read-only connection, Migrate leaves
// existing tables as they are and returns nil.
//
// Until the tables are upgraded, timers are still sent, but a relay with RelayConfig.Jobs can't
// start. If [Timers.Status] reports NeedsMigrate, stored schedules wait too, and [Timers.Repeat] and
// [Timers.SyncSchedules] fail.
//
// Migrate adds no index to a table that is busy or has over 8 MiB, because that would block the
// table's writers. `ladder inspect` then prints a statement that builds it without blocking them.
// Execute that statement as the tables' owner.
//
// An upgrade takes effect completely or not at all. If open transactions block it, Migrate retries
// until ctx ends, and lets other sessions use the tables between attempts. In a transaction, call
// Migrate first and commit soon, because changed tables stay locked until the commit.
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
			resetPoolIfReadOnly(ctx, db, err)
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

// needsMigration reports whether the tables are missing, or are outdated and db can upgrade them.
// It reads no catalog if the tables are up to date, because the user may lack that right.
func (t *Timers) needsMigration(ctx context.Context, db DB, version int) (bool, error) {
	var isMissing, isOutdated, mayUpgrade bool
	err := t.queryRow(ctx, db, `SELECT `+isBelowVersionSQL(1)+`, `+isBelowVersionSQL(version)).Scan(&isMissing, &isOutdated)
	if err != nil {
		return false, err
	}
	if isMissing || !isOutdated {
		return isMissing, nil
	}
	err = t.queryRow(ctx, db, `SELECT `+mayUpgradeSQL).Scan(&mayUpgrade)
	return mayUpgrade && err == nil, err
}

// beginAttemptSQL and endAttemptSQL enclose one attempt to migrate. They set a short lock_timeout,
// because the statements of other sessions are blocked while the migration waits for a lock. The
// timeout expires well before those sessions check for a deadlock. After a timeout, the exception
// handler releases the attempt's locks, and leaves the caller's transaction usable.
//
// An advisory lock serializes migrations. Its number must not change, because two releases can
// migrate at once during a deployment. After waiting for that lock, a session has a stale catalog
// cache, and would miss the tables that were created meanwhile. Taking a new table lock refreshes
// the cache. So pg_relation_size is called only to lock a table briefly. The table is
// pg_ts_template because hardly anything else uses it.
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
// fail with a deadlock. lockForIndex returns the statement for the table of an optional index.
func locksSQL(steps []schemaStep, lockForIndex func(optionalIndex) string) (locks []string) {
	for _, table := range lockOrder {
		for i, s := range steps {
			if s.alters == table {
				const format = "IF %s AND to_regclass('%s') IS NOT NULL THEN LOCK TABLE %[2]s IN %s MODE; END IF;"
				locks = append(locks, fmt.Sprintf(format, isBelowVersionSQL(i+1), table, cmp.Or(s.lockMode, "ACCESS EXCLUSIVE")))
			}
			for _, x := range s.indexes {
				if x.table == table {
					locks = append(locks, fmt.Sprintf("IF %s THEN %s END IF;", isBelowVersionSQL(i+1), lockForIndex(x)))
				}
			}
		}
	}
	return locks
}

// attemptSQL returns a PL/pgSQL block that runs all missing steps, or none if a table that they
// alter is busy.
func attemptSQL(steps []schemaStep) string {
	var body strings.Builder
	for _, lock := range locksSQL(steps, optionalIndex.tryLockSQL) {
		body.WriteString(lock + "\n")
	}
	for i, s := range steps {
		fmt.Fprintf(&body, "IF %s THEN\n%s", isBelowVersionSQL(i+1), s.sql)
		for _, x := range s.indexes {
			body.WriteString(x.tryBuildSQL() + "\n")
		}
		body.WriteString(recordVersionSQL(i+1) + "END IF;\n")
	}
	return beginAttemptSQL + body.String() + endAttemptSQL
}
