package libraries

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"strings"
	"testing"
	"time"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"entgo.io/ent/dialect/sql/sqlgraph"
	"entgo.io/ent/schema/field"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"github.com/uptrace/bun/driver/pgdriver"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

// A transaction counts up the column "orders" of a table with an ORM, and calls work in the same
// transaction. It commits only if work returns nil.
type transaction func(ctx context.Context, table string, work func(timer.DB) error) error

func withGORM(t *testing.T, config *gorm.Config) transaction {
	t.Helper()
	db, err := gorm.Open(postgres.New(postgres.Config{Conn: openPgx(t)}), config)
	require.NoError(t, err)
	return func(ctx context.Context, table string, work func(timer.DB) error) error {
		return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			if err := tx.Table(table).Where("id = ?", 1).Update("orders", gorm.Expr("orders + 1")).Error; err != nil {
				return err
			}
			return work(timer.SQL(tx.Statement.ConnPool))
		})
	}
}

func withBun(sqlDB *sql.DB) transaction {
	db := bun.NewDB(sqlDB, pgdialect.New())
	return func(ctx context.Context, table string, work func(timer.DB) error) error {
		return db.RunInTx(ctx, nil, func(ctx context.Context, tx bun.Tx) error {
			if _, err := tx.NewUpdate().Table(table).Set("orders = orders + 1").Where("id = ?", 1).Exec(ctx); err != nil {
				return err
			}
			return work(timer.SQL(tx))
		})
	}
}

// docs: begin

// entDriver returns a driver that runs all statements of an ent client in tx.
func entDriver(tx *sql.Tx) dialect.Driver {
	return inTransaction{entsql.NewDriver(dialect.Postgres, entsql.Conn{ExecQuerier: tx})}
}

type inTransaction struct{ dialect.Driver }

// Tx keeps ent from beginning a second transaction, which it would do for an update.
func (d inTransaction) Tx(context.Context) (dialect.Tx, error) { return dialect.NopTx(d), nil }

// docs: end

// withEnt calls sqlgraph as the generated code of UpdateOneID does.
func withEnt(db *sql.DB) transaction {
	return func(ctx context.Context, table string, work func(timer.DB) error) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		schema, name, _ := strings.Cut(table, ".")
		update := sqlgraph.NewUpdateSpec(name, nil, sqlgraph.NewFieldSpec("id", field.TypeInt))
		update.Node.Schema = schema
		update.Node.ID.Value = 1
		update.AddField("orders", field.TypeInt, 1)
		if err := sqlgraph.UpdateNode(ctx, entDriver(tx), update); err != nil {
			return err
		}
		if err := work(timer.SQL(tx)); err != nil {
			return err
		}
		return tx.Commit()
	}
}

func openPgx(t *testing.T) *sql.DB {
	t.Helper()
	db, err := sql.Open("pgx", postgrestest.URL(t)) // GORM's driver registers it
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func openBunDriver(t *testing.T) *sql.DB {
	t.Helper()
	db := sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(postgrestest.URL(t))))
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// forEachORM runs a test with each ORM, in a new shop.
func forEachORM(t *testing.T, test func(*testing.T, *shop, transaction)) {
	t.Helper()
	for name, inTx := range map[string]transaction{
		"GORM":                          withGORM(t, &gorm.Config{}),
		"GORM with prepared statements": withGORM(t, &gorm.Config{PrepareStmt: true}),
		"bun with its own driver":       withBun(openBunDriver(t)),
		"bun with pgx":                  withBun(openPgx(t)),
		"ent":                           withEnt(openPgx(t)),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newShop(t), inTx)
		})
	}
}

// A shop is the schema of one test. It has timers, and a table with one customer.
type shop struct {
	pool   *pgxpool.Pool
	timers *timer.Timers
	schema string
	table  string
}

func newShop(t *testing.T) *shop {
	t.Helper()
	schema := "orm_" + strings.ToLower(rand.Text())
	pool, err := pgxpool.New(t.Context(), postgrestest.URL(t))
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	timers, err := timer.New(timer.Config{Schema: schema})
	require.NoError(t, err)
	require.NoError(t, timers.Migrate(t.Context(), pool))
	t.Cleanup(func() {
		_, err := pool.Exec(context.WithoutCancel(t.Context()), "DROP SCHEMA "+schema+" CASCADE")
		assert.NoError(t, err)
	})
	table := schema + ".customers"
	_, err = pool.Exec(t.Context(), "CREATE TABLE "+table+" AS SELECT 1 AS id, 0 AS orders")
	require.NoError(t, err)
	return &shop{pool: pool, timers: timers, schema: schema, table: table}
}

func (s *shop) orders(t *testing.T) int {
	t.Helper()
	var orders int
	require.NoError(t, s.pool.QueryRow(t.Context(), "SELECT orders FROM "+s.table).Scan(&orders))
	return orders
}

// stored returns each timer as text.
func (s *shop) stored(t *testing.T) []string {
	t.Helper()
	rows, err := s.pool.Query(t.Context(), "SELECT (destination, key, due, headers, body)::text FROM "+s.schema+".timers")
	require.NoError(t, err)
	timers, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	return timers
}

var errRollBack = errors.New("the test rolls back")

func TestATimerCommitsWithTheORMsTransaction(t *testing.T) {
	t.Parallel()
	forEachORM(t, func(t *testing.T, s *shop, inTx transaction) {
		t.Helper()
		ctx := t.Context()
		reminder := timer.Timer{
			Destination: "reminder",
			Key:         "o'neil? $1", // bun and GORM give "?" a meaning
			At:          time.Now().Add(time.Hour),
			Headers:     map[string]string{"request-id": "7"},
			Body:        []byte{0, '?', 255},
		}
		schedule := func(db timer.DB) error {
			_, err := s.timers.Schedule(ctx, db, reminder)
			return err
		}

		err := inTx(ctx, s.table, func(db timer.DB) error {
			require.NoError(t, schedule(db))
			return errRollBack
		})
		require.ErrorIs(t, err, errRollBack)
		assert.Empty(t, s.stored(t))
		assert.Zero(t, s.orders(t))

		require.NoError(t, inTx(ctx, s.table, schedule))
		assert.Equal(t, 1, s.orders(t))
		withORM := s.stored(t)
		require.Len(t, withORM, 1)
		require.NoError(t, schedule(s.pool))
		assert.Equal(t, s.stored(t), withORM, "pgx stores the same")
	})
}

func TestTheORMsTransactionCancelsAndRecognizesDuplicates(t *testing.T) {
	t.Parallel()
	forEachORM(t, func(t *testing.T, s *shop, inTx transaction) {
		t.Helper()
		ctx := t.Context()
		_, err := s.timers.Schedule(ctx, s.pool, timer.Timer{Destination: "reminder", Key: "ann", Delay: time.Hour})
		require.NoError(t, err)
		var verdicts []timer.Verdict
		var firsts []bool
		for _, result := range []error{errRollBack, nil, nil} {
			err := inTx(ctx, s.table, func(db timer.DB) error {
				verdict, err := s.timers.Cancel(ctx, db, "reminder", "ann")
				require.NoError(t, err)
				verdicts = append(verdicts, verdict)
				first, err := s.timers.FirstTime(ctx, db, "orders", "order.paid:17")
				require.NoError(t, err)
				firsts = append(firsts, first)
				return result
			})
			require.ErrorIs(t, err, result)
		}
		assert.Equal(t, []timer.Verdict{timer.Cancelled, timer.Cancelled, timer.Absent}, verdicts)
		assert.Equal(t, []bool{true, true, false}, firsts)
	})
}
