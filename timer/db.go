package timer

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rabbitladder/ladder/internal/redact"
)

// A DB runs statements. It is a [*pgxpool.Pool], a [*pgx.Conn] or a [pgx.Tx]. Use [SQL] for
// database/sql.
//
// If you pass your own type in place of a pool, embed the pool in it. Otherwise the pool is not
// reset when a failover has left its connections read-only.
//
// If the database has an encoding other than UTF-8, give all programs and the command the same
// client_encoding in their URLs, or leave it out everywhere. Otherwise one program can't find or
// cancel a timer that another has stored with a key such as "Müller".
//
// With the isolation level REPEATABLE READ or SERIALIZABLE, a call can fail with PostgreSQL's error
// 40001 if a relay or another replica changes the same rows. Retry the transaction, or the call if
// you made it without one.
type DB interface {
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// SQL adapts a [*sql.Tx], [*sql.DB] or [*sql.Conn] of a PostgreSQL driver. It also takes a bun.Tx,
// and the Statement.ConnPool of a *gorm.DB.
func SQL(db interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
},
) DB {
	return sqlDB{unwrapORM(db).QueryRowContext}
}

type sqlDB struct {
	queryRow func(ctx context.Context, query string, args ...any) *sql.Row
}

func (db sqlDB) QueryRow(ctx context.Context, query string, args ...any) pgx.Row {
	return db.queryRow(ctx, query, args...)
}

type rowQuerier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// unwrapORM returns the database/sql handle that a bun or GORM handle embeds. It returns any other
// db unchanged. The ORMs' own methods do not work here: bun ignores the arguments for placeholders
// such as $1, and GORM loses the errors of prepared statements.
func unwrapORM(db rowQuerier) rowQuerier {
	handle := reflect.Indirect(reflect.ValueOf(db))
	if handle.Kind() != reflect.Struct {
		return db
	}
	isBun := reflect.ValueOf(db).MethodByName("NewRaw").IsValid()
	isGORM := strings.HasPrefix(handle.Type().Name(), "PreparedStmt")
	if !isBun && !isGORM {
		return db
	}
	for _, field := range reflect.VisibleFields(handle.Type()) {
		if !field.Anonymous || !field.IsExported() {
			continue
		}
		if embedded, ok := reflect.TypeAssert[rowQuerier](handle.FieldByIndex(field.Index)); ok {
			return unwrapORM(embedded)
		}
	}
	return db
}

// queryRow runs a statement after replacing its schema name "ladder" with Config.Schema. The row's
// Scan adds hints to its errors, and resets a pool that leads to a former primary.
func (t *Timers) queryRow(ctx context.Context, db DB, statement string, args ...any) pgx.Row {
	row := db.QueryRow(ctx, t.inSchema(statement), args...)
	return scanFunc(func(results ...any) error {
		err := row.Scan(results...)
		resetPoolIfReadOnly(ctx, db, err)
		return t.withHint(err)
	})
}

func ignoreNoRows(err error) error {
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	return err
}

// withHint adds a hint to the error for a missing table, column or permission, or a mangled URL.
func (t *Timers) withHint(err error) error {
	const (
		undefinedTable        = "42P01"
		undefinedColumn       = "42703"
		insufficientPrivilege = "42501"
	)
	switch sqlState(err) {
	case insufficientPrivilege:
		return fmt.Errorf("ladder: the user needs SELECT, INSERT, UPDATE and DELETE on all tables in schema %q, also on those that Migrate has added: %w", t.config.Schema, err)
	case undefinedTable, undefinedColumn:
		return fmt.Errorf("ladder: outdated or no timer tables in schema %q: call Migrate as their owner, or check Config.Schema: %w", t.config.Schema, err)
	}
	return withoutPassword(err)
}

// withoutPassword hides the text of a connection error if the database URL seems to be misparsed.
// pgx prints the user, the database and the hosts, which may then contain parts of the password.
//
// Otherwise, withoutPassword removes the credentials from the error's fields, where a printer such
// as go-spew would find them.
func withoutPassword(err error) error {
	if isMisparsed(err) {
		return fmt.Errorf("ladder: check that the database has one URL, with known parameters, and special characters in its password percent-encoded: %w", redact.Error(err))
	}
	if _, ok := errors.AsType[*pgconn.ParseConfigError](err); ok { // it has the whole URL, and its text can quote any part
		return errors.New("ladder: the database's URL cannot be parsed: check its parameters with pgx.ParseConfig, and percent-encode special characters in its password")
	}
	failed, ok := err.(*pgconn.ConnectError) //nolint:errorlint // neither pgxpool nor database/sql wraps it
	if !ok || failed.Config == nil {
		return err
	}
	copied := *failed
	copied.Config = &pgconn.Config{
		Host:     failed.Config.Host,
		Port:     failed.Config.Port,
		Database: failed.Config.Database,
		User:     failed.Config.User,
	}
	return &copied
}

func isMisparsed(err error) bool {
	switch failed := err.(type) { //nolint:errorlint // errors.As would find only the first host's error
	case *pgconn.ConnectError:
		c := cmp.Or(failed.Config, &pgconn.Config{})
		hosts := []string{c.Host}
		for _, fallback := range c.Fallbacks {
			hosts = append(hosts, fallback.Host)
		}
		return redact.MangledDatabase(c.User, c.Database, hosts, c.RuntimeParams)
	case *pgconn.ConnectionError: // from pgxpool.New2; an error in the URL has no host, and can quote any part
		info := failed.Info
		quotesURL := info.Host == "" && strings.Contains(failed.Error(), `"`)
		return quotesURL || redact.MangledDatabase(info.User, info.Database, []string{info.Host}, nil)
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(failed.Unwrap(), isMisparsed)
	}
	return err != nil && isMisparsed(errors.Unwrap(err))
}

// sqlState returns PostgreSQL's code for an error, or "".
func sqlState(err error) string {
	var answer interface{ SQLState() string } // errors of pgx and github.com/lib/pq
	if errors.As(err, &answer) {
		return answer.SQLState()
	}
	var fields interface{ Field(name byte) string } // errors of bun's driver
	if errors.As(err, &fields) {
		return fields.Field('C')
	}
	return ""
}

// withSizeComment appends an SQL comment that says how many digits the batch size n has. Small and
// large batches then have different statements, and so get separate cached plans. Otherwise a large
// import could reuse a plan made for a tiny table, and read the whole table for each timer.
func withSizeComment(statement string, n int) string {
	return fmt.Sprintf("%s /* %d digits */", statement, len(strconv.Itoa(n)))
}

// jsonUnescaper replaces \u2028 and \u2029, the only non-ASCII escapes that json.Marshal writes,
// with their characters. A database with the encoding SQL_ASCII rejects such escapes.
var jsonUnescaper = strings.NewReplacer(`\\`, `\\`, `\u2028`, "\u2028", `\u2029`, "\u2029")

// toJSON encodes rows for json_to_recordset, which would refuse the null of a nil slice.
func toJSON[T any](rows []T) (string, error) {
	if rows == nil {
		return "[]", nil
	}
	encoded, err := json.Marshal(rows)
	return jsonUnescaper.Replace(string(encoded)), err
}

// scanJSON decodes a row whose only column is JSON text.
func scanJSON[T any](row pgx.Row) (result T, err error) {
	var text []byte
	if err := row.Scan(&text); err != nil {
		return result, err
	}
	err = json.Unmarshal(text, &result)
	return result, err
}
