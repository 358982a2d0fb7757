package timer

import (
	"context"
	_ "embed"
	"fmt"
)

// A schemaStep upgrades the tables by one version.
type schemaStep struct {
	sql    string // statements, each with its semicolon
	alters string // the existing table that sql changes, if any: one of lockOrder
}

//go:embed schema.sql
var firstSchema string

//go:embed recurring.sql
var recurringSchema string

//go:embed spans.sql
var spansSchema string

// schemaSteps create version 1 of the tables, version 2, and so on. Programs of all releases share
// the tables, so a change must follow these rules:
//
//   - Append a step, and add its checksum to TestReleasedStepsNeverChange. Never edit one.
//   - Only add: tables, indexes that are not unique, and columns that are nullable or have a
//     constant default. Statements name their columns, and never use *.
//   - Add no column to ladder.timers: released relays copy its rows to the outbox by position.
//   - Write IF NOT EXISTS. Migration repeats all steps.
//   - End a line with a semicolon only at the end of a statement. Migration tools split there.
//   - Be quick. The altered table is locked until the commit, also while an index is built.
//   - Keep existing features working on version 1, and without rights on new tables. Some programs
//     never migrate, and old grants do not cover new tables.
var schemaSteps = []schemaStep{
	{sql: firstSchema},
	{sql: recurringSchema},
	{sql: spansSchema, alters: "ladder.recurring"},
}

// spansVersion is the version that adds the columns span_from and span_for, which [Span] needs
// after a schedule has changed.
const spansVersion = 3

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

// recordVersionSQL returns the statement that records a version. The view depends on a table, so
// that it cannot outlive the tables.
func recordVersionSQL(version int) string {
	if version == 1 {
		return ""
	}
	return "\nCREATE OR REPLACE VIEW " + versionRelation(version) + " AS SELECT FROM ladder.timers LIMIT 0;\n"
}

// access describes the database user's rights on the table of schedules. Version 1 lacks that
// table, and grants from before the upgrade do not cover it.
type access struct {
	canRead   bool // the table exists, and the user may read it
	canUpdate bool // the user may both read and update the table
	hasData   bool // the table's file is not empty, so a schedule was stored at some time
}

// accessSQL works even if the table is missing, or the user has no grant on it.
const accessSQL = `
SELECT coalesce(has_table_privilege(r, 'SELECT'), false),
    coalesce(has_table_privilege(r, 'SELECT') AND has_table_privilege(r, 'UPDATE'), false), coalesce(pg_relation_size(r) > 0, false)
FROM to_regclass('ladder.recurring') AS r`

func (t *Timers) scheduleAccess(ctx context.Context, db DB) (a access, err error) {
	err = db.QueryRow(ctx, t.inSchema(accessSQL)).Scan(&a.canRead, &a.canUpdate, &a.hasData)
	return a, withoutPassword(err)
}
