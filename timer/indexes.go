package timer

import (
	"context"
	"fmt"
	"strconv"
)

// An optionalIndex only makes some calls faster. Building an index blocks all writes to its table,
// unless that is done concurrently, which is impossible in a migration's transaction. So a migration
// builds the index only if the table is small, and otherwise leaves it to an operator. Migrate also
// leaves the index out if it doesn't get the table's lock in time.
type optionalIndex struct{ name, table, columns string }

var (
	// dueNameIndex lets ListDue begin a page among the timers that are due at one instant.
	dueNameIndex = optionalIndex{name: "timers_due_name", table: "ladder.timers", columns: "due, destination, key"}
	// scheduleKeyIndex finds the schedules with a prefix, however many destinations there are.
	scheduleKeyIndex = optionalIndex{name: "recurring_key", table: "ladder.recurring", columns: "key, destination"}
)

// maxIndexedBytes is the size of the largest table that a migration indexes. Such a table has up to
// about 70,000 rows.
const maxIndexedBytes = 8 << 20

func (x optionalIndex) regclassSQL() string { return `to_regclass('ladder.` + x.name + `')` }

func (x optionalIndex) definition() string { return x.name + ` ON ` + x.table + ` (` + x.columns + `)` }

// ifBuildableSQL returns PL/pgSQL that runs a statement if the table is small and lacks the index.
func (x optionalIndex) ifBuildableSQL(statement string) string {
	isSmall := `pg_relation_size(to_regclass('` + x.table + `')) <= ` + strconv.Itoa(maxIndexedBytes)
	return `IF ` + x.regclassSQL() + ` IS NULL AND ` + isSmall + ` THEN ` + statement + `; END IF;`
}

// lockSQL takes the lock that buildSQL needs. That lock doesn't wait for readers, such as a backup.
func (x optionalIndex) lockSQL() string {
	return x.ifBuildableSQL(`LOCK TABLE ` + x.table + ` IN SHARE MODE`)
}

func (x optionalIndex) buildSQL() string {
	return `DO $$ BEGIN ` + x.ifBuildableSQL(`CREATE INDEX `+x.definition()) + " END $$;\n"
}

// tryLockSQL is like lockSQL, but goes on without the lock after the lock_timeout. Another attempt
// would block the writers again, and never succeed while their transactions overlap.
func (x optionalIndex) tryLockSQL() string { return unlessBusySQL(x.lockSQL()) }

// tryBuildSQL builds the index if the transaction has the table's lock, or gets it without waiting.
func (x optionalIndex) tryBuildSQL() string {
	lock := `LOCK TABLE ` + x.table + ` IN SHARE MODE NOWAIT`
	return unlessBusySQL(x.ifBuildableSQL(lock + `; CREATE INDEX ` + x.definition()))
}

// unlessBusySQL returns PL/pgSQL that runs statements, and skips them if they don't get a lock.
func unlessBusySQL(statements string) string {
	return `BEGIN ` + statements + ` EXCEPTION WHEN lock_not_available THEN NULL; END;`
}

// MissingIndexes returns the statements with which an operator builds the indexes that a migration
// has left out. It returns none for tables that are not yet migrated, or if the user may not read
// PostgreSQL's catalog.
func (internals) MissingIndexes(ctx context.Context, t *Timers, db DB) (statements []string, err error) {
	if _, ok := t.store.(postgres); !ok {
		return nil, nil
	}
	for i, step := range schemaSteps {
		for _, x := range step.indexes {
			statement, err := t.repairIndexSQL(ctx, db, x, i+1)
			if isRefused(err) {
				return nil, nil
			}
			if err != nil {
				return nil, err
			}
			if statement != "" {
				statements = append(statements, t.inSchema(statement))
			}
		}
	}
	return statements, nil
}

// repairIndexSQL returns the statement that an index of the given version needs, or "" for none.
func (t *Timers) repairIndexSQL(ctx context.Context, db DB, x optionalIndex, version int) (string, error) {
	const format = `SELECT %s, (SELECT indisvalid FROM pg_index WHERE indexrelid = %s)`
	var isOutdated bool
	var isValid *bool
	err := t.queryRow(ctx, db, fmt.Sprintf(format, isBelowVersionSQL(version), x.regclassSQL())).Scan(&isOutdated, &isValid)
	switch {
	case err != nil || isOutdated:
		return "", err
	case isValid == nil:
		return `CREATE INDEX CONCURRENTLY ` + x.definition() + `;`, nil
	case !*isValid: // a concurrent build was interrupted, or is still running
		return `REINDEX INDEX CONCURRENTLY ladder.` + x.name + `;`, nil
	}
	return "", nil
}
