package timers

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

// The tests in this file take their statements and commands from the documents.

var tables = []string{"timers", "outbox", "recurring", "recurring_jobs", "handled"}

// recipe returns the indented blocks under a heading of the reference.
func recipe(t *testing.T, heading string) []string {
	t.Helper()
	document, err := os.ReadFile("../../../../docs/reference/database.md")
	require.NoError(t, err)
	_, section, found := strings.Cut(string(document), "# "+heading+"\n")
	require.True(t, found, heading)
	section, _, _ = strings.Cut(section, "\n#")
	return regexp.MustCompile(`(?m)(^ {4}.*\n)+`).FindAllString(section, -1)
}

func connect(t *testing.T, url string) *pgxpool.Pool {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), url)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}

func execute(t *testing.T, pool *pgxpool.Pool, statements string) {
	t.Helper()
	_, err := pool.Exec(t.Context(), statements)
	require.NoError(t, err, statements)
}

func migrate(t *testing.T, pool *pgxpool.Pool, schema string) *timer.Timers {
	t.Helper()
	timers, err := timer.New(timer.Config{Schema: schema})
	require.NoError(t, err)
	require.NoError(t, timers.Migrate(t.Context(), pool))
	return timers
}

func schedule(t *testing.T, pool *pgxpool.Pool, timers *timer.Timers, key string, delay time.Duration) {
	t.Helper()
	_, err := timers.Schedule(t.Context(), pool, timer.Timer{Destination: "remind", Key: key, Delay: delay, Body: []byte(key)})
	require.NoError(t, err)
}

func firstTime(t *testing.T, pool *pgxpool.Pool, timers *timer.Timers, id string) (first bool) {
	t.Helper()
	require.NoError(t, pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) (err error) {
		first, err = timers.FirstTime(t.Context(), tx, "mailer", id)
		return err
	}))
	return first
}

var yearlyJob = []timer.Recurring{{Destination: "remind", Key: "job:yearly", Cron: "@yearly", Body: []byte("run")}}

// fill stores rows in each table of the default schema. A relay would send the bodies "due",
// "claimed" and "run" at once.
func fill(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	timers := migrate(t, pool, "")
	schedule(t, pool, timers, "claimed", 0)
	execute(t, pool, `WITH claimed AS (DELETE FROM ladder.timers RETURNING *)
		INSERT INTO ladder.outbox SELECT *, now() FROM claimed`)
	schedule(t, pool, timers, "due", 0)
	schedule(t, pool, timers, "later", time.Hour)
	_, err := timers.SyncSchedules(t.Context(), pool, "job:", yearlyJob)
	require.NoError(t, err)
	execute(t, pool, `UPDATE ladder.recurring SET next = next - interval '1 year'`)
	require.True(t, firstTime(t, pool, timers, "order.paid:17"))
}

// startRelay returns a channel with the bodies that a new relay sends.
func startRelay(t *testing.T, pool *pgxpool.Pool, timers *timer.Timers) <-chan string {
	t.Helper()
	b := newBroker(t)
	sent := b.consume("mailer", func(context.Context, *ladder.Delivery) error { return nil }, "remind")
	publisher, err := ladder.NewPublisher(b.ladder, ladder.PublisherConfig{Connection: b.rabbit})
	require.NoError(t, err)
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	require.NoError(t, err)
	b.run(publisher, ladder.Task(relay.Run))
	return sent
}

// checkFilled checks that a program with these timers can use all rows that fill has stored.
func checkFilled(t *testing.T, pool *pgxpool.Pool, timers *timer.Timers) {
	t.Helper()
	assert.False(t, firstTime(t, pool, timers, "order.paid:17"))
	synced, err := timers.SyncSchedules(t.Context(), pool, "job:", yearlyJob)
	require.NoError(t, err)
	assert.Empty(t, synced.Changed)
	verdict, err := timers.Cancel(t.Context(), pool, "remind", "later")
	require.NoError(t, err)
	assert.Equal(t, timer.Cancelled, verdict)
	schedule(t, pool, timers, "new", 0)
	assert.ElementsMatch(t, []string{"due", "claimed", "run", "new"}, receive(t, startRelay(t, pool, timers), 4))
}

func TestARenamedSchemaKeepsEverything(t *testing.T) {
	t.Parallel()
	url := postgrestest.Private(t).URL()
	owner := connect(t, url)
	fill(t, owner)
	execute(t, owner, `CREATE ROLE shop`)
	execute(t, owner, recipe(t, "Permissions")[0])
	const relations = `SELECT oid || relname FROM pg_class WHERE relnamespace::regnamespace::text IN ('ladder', 'shop')`
	before := column(t, owner, relations)

	execute(t, owner, recipe(t, "Change the schema")[0])

	timers := migrate(t, owner, "shop")
	execute(t, owner, timers.Migration())
	assert.ElementsMatch(t, before, column(t, owner, relations), "the migrations find their version, and add nothing")
	assert.Zero(t, number(t, owner, `SELECT count(to_regnamespace('ladder'))`))
	program := connect(t, url+"&role=shop")
	require.Equal(t, []string{"shop"}, column(t, program, `SELECT current_user::text`))
	checkFilled(t, program, timers)
}

// The new schema has a newer timer with the key "due", and the old one has another service's timer.
func TestRowsMoveToASchemaThatExists(t *testing.T) {
	t.Parallel()
	pool := connect(t, postgrestest.Private(t).URL())
	fill(t, pool)
	execute(t, pool, `UPDATE ladder.timers SET body = 'outdated' WHERE key = 'due'`)
	_, err := migrate(t, pool, "").Schedule(t.Context(), pool, timer.Timer{Destination: "other"})
	require.NoError(t, err)
	timers := migrate(t, pool, "shop")
	schedule(t, pool, timers, "due", 0)
	blocks := recipe(t, "Change the schema")
	_, err = pool.Exec(t.Context(), blocks[0])
	require.ErrorContains(t, err, "already exists")

	for _, table := range tables {
		statement := strings.ReplaceAll(blocks[1], ".timers", "."+table)
		if table == "handled" {
			statement = strings.NewReplacer("destination", "queue", "'remind'", "'mailer'").Replace(statement)
		}
		execute(t, pool, statement)
	}

	assert.Equal(t, []string{"other"}, column(t, pool, `SELECT destination FROM ladder.timers`))
	checkFilled(t, pool, timers)
}

// checkEmptied checks that a copy has none of the rows of fill, and that a program works with it.
func checkEmptied(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	for _, table := range tables {
		assert.Zero(t, number(t, pool, `SELECT count(*) FROM ladder.`+table), table)
	}
	timers := migrate(t, pool, "")
	sent := startRelay(t, pool, timers)
	schedule(t, pool, timers, "new", 0)
	assert.Equal(t, []string{"new"}, receive(t, sent, 1))
	assert.Empty(t, sent)
}

func TestADumpedCopySendsNothing(t *testing.T) {
	t.Parallel()
	url := postgrestest.Private(t).URL()
	if _, err := exec.LookPath("pg_dump"); err != nil {
		t.Skip(err)
	}
	production := connect(t, url)
	fill(t, production)
	execute(t, production, `CREATE TABLE orders AS SELECT 17 AS number`)
	execute(t, production, `CREATE DATABASE staging`)
	copyURL := strings.Replace(url, "/postgres?", "/staging?", 1)

	placeholders := strings.NewReplacer("PRODUCTION_URL", "'"+url+"'", "COPY_URL", "'"+copyURL+"'")
	script := placeholders.Replace(recipe(t, "Copy a database")[0])
	shell := exec.CommandContext(t.Context(), "sh", "-ec", script)
	shell.Dir = t.TempDir()
	out, err := shell.CombinedOutput()
	if strings.Contains(string(out), "server version mismatch") {
		t.Skip("pg_dump is older than the server")
	}
	require.NoError(t, err, "%s", out)

	staging := connect(t, copyURL)
	assert.Equal(t, 17, number(t, staging, `SELECT number FROM orders`))
	checkEmptied(t, staging)
}

func TestAnEmptiedSnapshotSendsNothing(t *testing.T) {
	t.Parallel()
	snapshot := connect(t, postgrestest.Private(t).URL())
	fill(t, snapshot)
	execute(t, snapshot, recipe(t, "Copy a database")[1])
	checkEmptied(t, snapshot)
}
