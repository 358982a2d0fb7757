package timer

import (
	"context"
	_ "embed"
	"fmt"
)

// A schemaStep leads from one version of the tables to the next.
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

// schemaSteps lead to the versions 1, 2 and so on. Programs of all releases share the tables, which
// sets the rules for a change:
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

// spansVersion is the first version in which a changed schedule remembers its last span.
const spansVersion = 3

// lockOrder is the order in which handlers and relays use the tables.
var lockOrder = []string{"ladder.handled", "ladder.recurring", "ladder.timers", "ladder.outbox"}

// versionRelation returns the relation that exists if the tables have at least the given version. After
// version 1, it is an empty view.
//
// Looking up a name needs no grant on a table and takes no lock. Unlike a row or a comment, a name
// is also up to date in a REPEATABLE READ transaction.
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

// recordVersionSQL returns the statement that records a version. The view depends on a table, so that it
// cannot outlive the tables.
func recordVersionSQL(version int) string {
	if version == 1 {
		return ""
	}
	return "\nCREATE OR REPLACE VIEW " + versionRelation(version) + " AS SELECT FROM ladder.timers LIMIT 0;\n"
}

// access is what a user can do with the table of schedules. Version 1 lacks it, and old grants do
// not cover it.
type access struct {
	canRead   bool // the table exists, and the user may read it
	canUpdate bool // the user may also update it
	hasData   bool // a schedule has been stored
}

// accessSQL needs no grant on the table, and does not fail without it.
const accessSQL = `
SELECT coalesce(has_table_privilege(r, 'SELECT'), false),
    coalesce(has_table_privilege(r, 'SELECT') AND has_table_privilege(r, 'UPDATE'), false), coalesce(pg_relation_size(r) > 0, false)
FROM to_regclass('ladder.recurring') AS r`

func (t *Timers) scheduleAccess(ctx context.Context, db DB) (a access, err error) {
	err = db.QueryRow(ctx, t.inSchema(accessSQL)).Scan(&a.canRead, &a.canUpdate, &a.hasData)
	return a, withoutPassword(err)
}
