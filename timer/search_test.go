package timer_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/timersearch"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

// queryOnlyDB hides that a DB can begin a transaction.
type queryOnlyDB struct{ timer.DB }

// A searchOutcome has the results of Search.
type searchOutcome struct {
	tables []timersearch.Table
	err    error
}

func (s *site) trySearch(ctx context.Context, db timer.DB, text string) ([]timersearch.Table, error) {
	return inside.Of(s.timers).Search(ctx, s.timers, db, text, nil)
}

func (s *site) startSearch(ctx context.Context, db timer.DB, text string) <-chan searchOutcome {
	done := make(chan searchOutcome, 1)
	go func() {
		tables, err := s.trySearch(ctx, db, text)
		done <- searchOutcome{tables, err}
	}()
	return done
}

// search requires that all tables can be searched.
func (s *site) search(db timer.DB, text string) []timersearch.Table {
	s.Helper()
	tables, err := s.trySearch(testwait.Context(s), db, text)
	require.NoError(s, err, "%.40q", text)
	require.Len(s, tables, 3)
	for _, table := range tables {
		require.NoError(s, table.Err, "%.40q", text)
	}
	return tables
}

// foundKeys returns the keys of the matches in all tables.
func foundKeys(tables []timersearch.Table) (keys []string) {
	for _, table := range tables {
		for _, row := range table.Rows {
			keys = append(keys, row.Key)
		}
	}
	return keys
}

// fillEachTable stores a row with the body "needle" in each table. Its key is the table's name.
func (s *site) fillEachTable() {
	s.Helper()
	body := []byte("needle")
	s.schedule(timer.Timer{Destination: "mail", Key: "outbox", Body: body})
	s.claim(1)
	s.schedule(timer.Timer{Destination: "mail", Key: "timers", Body: body, Delay: time.Hour})
	s.repeat(timer.Recurring{Destination: "mail", Key: "schedules", Body: body, Cron: "@yearly"})
}

// connectForSearch opens a single connection, as the command does.
func (s *site) connectForSearch() *pgx.Conn {
	s.Helper()
	conn, err := pgx.ConnectConfig(s.Context(), s.pool.Config().ConnConfig)
	require.NoError(s, err)
	s.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// activeSearches counts the statements that search the site's table of timers on the server.
func (s *site) activeSearches() (n int) {
	const active = `SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND strpos(query, $1) > 0 AND query LIKE '%json_agg%' AND pid <> pg_backend_pid()`
	assert.NoError(s, s.pool.QueryRow(s.Context(), active, s.schema).Scan(&n))
	return n
}

func (s *site) awaitActiveSearches(n int) {
	s.Helper()
	require.Eventually(s, func() bool { return s.activeSearches() == n }, testwait.Limit, 5*time.Millisecond)
}

func TestSearchReadsEachField(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	headers := map[string]string{"Tenant": `"Müller" & Co`, "zone-name": "east"}
	body := []byte("Ann@example.com")
	sending := s.schedule(timer.Timer{Destination: "mail", Key: "job:1", Headers: headers, Body: body})
	s.claim(1)
	s.run(`UPDATE ladder.outbox SET error = 'refused'`)
	waiting := s.schedule(timer.Timer{Destination: "mail", Key: "job:2", Headers: headers, Body: body, Delay: time.Hour})
	s.repeat(timer.Recurring{Destination: "mail", Key: "job:3", Headers: headers, Body: body, Cron: "@yearly"})
	next := s.schedules(timer.ListOptions{})[0].Next[0]

	require.Equal(t, []timersearch.Table{
		{Name: timersearch.Timers, Rows: []timersearch.Row{{Destination: "mail", Key: "job:2", KeyMatches: true, Due: waiting.Due.UTC()}}},
		{Name: timersearch.Outbox, Rows: []timersearch.Row{{Destination: "mail", Key: "job:1", KeyMatches: true, Due: sending.Due.UTC(), LastError: "refused"}}},
		{Name: timersearch.Schedules, Rows: []timersearch.Row{{Destination: "mail", Key: "job:3", KeyMatches: true, Due: next.UTC()}}},
	}, s.search(s.pool, "JOB:"))
	for _, text := range []string{"ann@EXAMPLE", "tenant", `"müller" &`, "zone-name: east"} {
		tables := s.search(s.pool, text)
		require.Equal(t, []string{"job:2", "job:1", "job:3"}, foundKeys(tables), text)
		require.False(t, tables[0].Rows[0].KeyMatches, text)
	}
	require.Equal(t, []string{"job:2"}, foundKeys(s.search(s.pool, strings.ToUpper(waiting.MessageID))))
	require.Equal(t, []string{"job:1"}, foundKeys(s.search(s.pool, sending.MessageID)))
	for _, text := range []string{"{", `", "`, `east"`, "Cozone", "eastAnn", "mail"} {
		require.Empty(t, foundKeys(s.search(s.pool, text)), text)
	}

	s.run(`UPDATE ladder.timers SET headers = '[1]'; UPDATE ladder.outbox SET headers = '{"tenant": null, "n": 1}'`)
	require.Equal(t, []string{"job:1", "job:3"}, foundKeys(s.search(s.pool, "tenant")), "edited by hand")
}

func TestSearchMatchesBodiesInEachEncoding(t *testing.T) {
	t.Parallel()
	var allBytes []byte
	for b := range 256 {
		allBytes = append(allBytes, byte(b))
	}
	cases := []struct {
		text, body string
		want       bool
	}{
		{"AT&T", `at&t`, true},
		{"AT&T", `"AT\u0026T"`, true},
		{"müller", `M\u00fcller`, true},
		{"Müller", `M\u00FCller`, true},
		{"a/b", `a\/b`, true},
		{"a+b@x", `a\u002Bb@x`, true},
		{"Mü & Co/x", `Mü \u0026 Co/x`, true},
		{"Mü & Co/x", `M\u00fc & Co\/x`, true},
		{`"x\y"`, `"x\y"`, true},
		{`"x\y"`, `\"x\\y\"`, true},
		{`"x\y"`, `\u0022x\\y\u0022`, true},
		{"x\n\ty", `x\n\ty`, true},
		{"😀熙", `\ud83d\uDE00\u7199`, true},
		{"😀熙", "\xff😀熙\x00", true},
		{"x\x00y", "x\x00y", true},
		{"x\x00y", `x\u0000y`, true},
		{"\xfcx", "M\xfcx", true},
		{"new", `C:\new`, true},
		{"'%_", "'%_", true},
		{"&x", `\\\u0026x`, true},
		{string(allBytes), string(allBytes), true},
		{strings.Repeat("&", 1000), strings.Repeat(`\u0026`, 1000), true},
		{strings.Repeat("ü", 500), strings.Repeat(`\u00fc`, 500), true},
		{strings.Repeat("x", 1000), strings.Repeat("X", 1000), true},
		{strings.Repeat(`\`, 1000), strings.Repeat(`\`, 1000), true},
		{"MÜLLER", "Müller", false},
		{"x%y", "xzy", false},
		{"x_y", "xzy", false},
		{"x.*", "xzy", false},
		{"274x", "üx", false},
		{"0x", "\x00x", false},
		{`\`, "ü\x00", false},
		{`\303`, "ü", false},
		{"ü", `\303\274`, false},
		{"\xbcx", `\274x`, false},
		{"\xfcx", `\ufffdx`, false},
		{"&x", `\\u0026x`, false},
		{"\new", `C:\\new`, false},
		{`x\&`, `x\\u0026`, false},
		{"x\n", `x\N`, false},
	}
	for _, encoding := range []string{"UTF8", "SQL_ASCII", "LATIN1", "EUC_JP"} {
		t.Run(encoding, func(t *testing.T) {
			t.Parallel()
			s := newSiteAt(t, newDatabase(t, encoding))
			for _, c := range cases {
				s.schedule(timer.Timer{Destination: "mail", Key: "k", Body: []byte(c.body), Delay: time.Hour})
				keys := foundKeys(s.search(s.pool, c.text))
				assert.Equal(t, c.want, len(keys) > 0, "%.40q in %.40q", c.text, c.body)
			}
		})
	}
}

func TestSearchFindsEachCharacterAsGoEncodesIt(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	texts := []string{"x\u2028y", "x\ufffdy", "x\U0010FFFFy"}
	for r := range 'A' {
		texts = append(texts, "x"+string(r)+"y")
	}
	for _, r := range "[\\]^_`{|}~\x7f" {
		texts = append(texts, "x"+string(r)+"y")
	}
	for i, text := range texts {
		body, err := json.Marshal(text)
		require.NoError(t, err)
		s.schedule(timer.Timer{Destination: "mail", Key: strconv.Itoa(i), Body: body, Delay: time.Hour})
	}
	for i, text := range texts {
		require.Equal(t, []string{strconv.Itoa(i)}, foundKeys(s.search(s.pool, text)), "%q", text)
	}
}

func TestSearchAgreesWithListOnKeys(t *testing.T) {
	t.Parallel()
	urls := []string{newDatabase(t, "UTF8"), newDatabase(t, "SQL_ASCII"), newDatabase(t, "LATIN1")}
	urls = append(urls, strings.Replace(newDatabase(t, "LATIN1"), "client_encoding=UTF8", "client_encoding=LATIN1", 1))
	texts := []string{"müller", "MÜLLER", "ller", "%", "_", `\`, "AT&T", "熙", "\x00", "\xff", strings.Repeat("x", 256)}
	for _, url := range urls {
		s := newSiteAt(t, url)
		keys := []string{"100%", `AT\u0026T`, "Müller", "other"}
		for _, key := range keys {
			s.schedule(timer.Timer{Destination: "mail", Key: key, Body: []byte(strings.Join(texts, " ")), Delay: time.Hour})
		}
		for _, text := range texts {
			listed, _ := s.timers.List(t.Context(), s.pool, "mail", timer.ListOptions{Contains: text})
			tables := s.search(s.pool, text)
			require.Equal(t, keys, foundKeys(tables))
			for _, row := range tables[0].Rows {
				isListed := slices.ContainsFunc(listed, func(e timer.Entry) bool { return e.Key == row.Key })
				require.Equal(t, isListed, row.KeyMatches, "%q in %q", text, row.Key)
			}
		}

		s.schedule(timer.Timer{Destination: "mail", Key: "Zoë", Delay: time.Hour})
		s.schedule(timer.Timer{Destination: "mail", Key: "header", Headers: map[string]string{"name": "Zoë"}, Delay: time.Hour})
		require.Equal(t, []string{"Zoë", "header"}, foundKeys(s.search(s.pool, "zoë")))
	}
}

func TestSearchStopsAtItsLimit(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var keys []string
	for i := range 1000 {
		keys = append(keys, fmt.Sprint("job:", i))
	}
	s.scheduleMany(keyed(time.Hour, keys...))
	tables := s.search(s.pool, "job:")
	require.Equal(t, slices.Sorted(slices.Values(keys)), foundKeys(tables))
	require.False(t, tables[0].IsCut)

	s.scheduleMany(keyed(time.Hour, "job:more"))
	tables = s.search(s.pool, "job:")
	require.Len(t, tables[0].Rows, 1000)
	require.True(t, tables[0].IsCut)
}

func TestSearchSurvivesOddDueTimes(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.fillEachTable()
	s.run(`UPDATE ladder.recurring SET paused = true`)
	conn := s.connectForSearch()
	_, err := conn.Exec(t.Context(), `SET TimeZone = 'Europe/Berlin'`) // its offset had seconds until 1893
	require.NoError(t, err)
	for due, want := range map[string]time.Time{
		"infinity":       {},
		"-infinity":      {},
		"1800-01-01Z":    time.Date(1800, 1, 1, 0, 0, 0, 0, time.UTC),
		"0044-03-15Z BC": time.Date(1, 1, 3, 0, 0, 0, 0, time.UTC),
		"294276-01-01Z":  time.Date(9999, 12, 29, 0, 0, 0, 0, time.UTC),
	} {
		s.run(`UPDATE ladder.timers SET due = '` + due + `'`)
		tables := s.search(conn, "needle")
		require.Equal(t, want, tables[0].Rows[0].Due, due)
		require.Zero(t, tables[2].Rows[0].Due, "a paused schedule has no next run")
	}
}

func TestSearchTakesAnyDBAndLeavesNoSetting(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.fillEachTable()
	conn := s.connectForSearch()
	_, err := conn.Exec(t.Context(), `SET default_transaction_read_only = on; SET statement_timeout = '7min'`)
	require.NoError(t, err)
	standard := stdlib.OpenDB(*s.pool.Config().ConnConfig)
	defer func() { _ = standard.Close() }()
	const settings = `SELECT current_setting('statement_timeout') || current_setting('jit')`
	for _, db := range []timer.DB{conn, s.openTx(), queryOnlyDB{s.pool}, timer.SQL(standard)} {
		before := s.ask(db, settings)
		require.Equal(t, []string{"timers", "outbox", "schedules"}, foundKeys(s.search(db, "needle")), "%T", db)
		require.Equal(t, before, s.ask(db, settings), "%T", db)
	}
}

func TestSearchNamesAMissingPermission(t *testing.T) {
	t.Parallel()
	owner := newSite(t)
	owner.fillEachTable()
	s := owner.asUser(`GRANT USAGE ON SCHEMA ladder TO shop`, `GRANT SELECT ON ladder.outbox TO shop`)
	for _, db := range []timer.DB{s.pool, s.openTx(), queryOnlyDB{s.pool}} {
		tables, err := s.trySearch(t.Context(), db, "needle")
		require.NoError(t, err)
		require.ErrorContains(t, tables[0].Err, "SELECT on "+s.schema+".timers")
		require.NoError(t, tables[1].Err)
		require.ErrorContains(t, tables[2].Err, "SELECT on "+s.schema+".recurring")
		require.Equal(t, []string{"outbox"}, foundKeys(tables))
	}
}

func TestSearchNamesRowsThatAPolicyHides(t *testing.T) {
	t.Parallel()
	owner := newSite(t)
	owner.fillEachTable()
	owner.run(`ALTER TABLE ladder.timers ENABLE ROW LEVEL SECURITY`)
	s := owner.asUser(`GRANT USAGE ON SCHEMA ladder TO shop`, `GRANT SELECT ON ladder.timers TO shop`)
	tables, err := s.trySearch(t.Context(), s.pool, "needle")
	require.NoError(t, err)
	require.ErrorContains(t, tables[0].Err, "row-level security")
}

func TestSearchWithoutTablesOrDatabase(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.fillEachTable()
	s.run(`DROP TABLE ladder.recurring CASCADE`)
	require.Equal(t, timersearch.Table{Name: timersearch.Schedules}, s.search(s.pool, "needle")[2])

	s.run(`DROP TABLE ladder.timers CASCADE`)
	_, err := s.trySearch(t.Context(), s.pool, "needle")
	var answer *pgconn.PgError
	require.ErrorAs(t, err, &answer)
	require.Equal(t, "42P01", answer.Code)

	closed, err := pgxpool.NewWithConfig(t.Context(), s.pool.Config())
	require.NoError(t, err)
	closed.Close()
	_, err = s.trySearch(t.Context(), closed, "needle")
	require.Error(t, err)
}

func TestSearchReportsTimersInMemoryAsNotSearched(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, newLadder(t), func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		timers := timertest.New(t, b, timer.Config{})
		tables, err := inside.Of(timers).Search(t.Context(), timers, nil, "needle", nil)
		require.NoError(t, err)
		require.Len(t, tables, 3)
		for _, table := range tables {
			require.ErrorContains(t, table.Err, "cannot search")
		}
	})
}

// busyTimers has two ways to keep a search waiting for the table of timers.
var busyTimers = map[string]func(*site){
	"locked": func(s *site) { s.open(`LOCK TABLE ladder.timers`) },
	"slow": func(s *site) {
		s.run(`ALTER TABLE ladder.timers RENAME TO stored;
			CREATE VIEW ladder.timers AS SELECT * FROM ladder.stored WHERE pg_sleep(3600) IS NOT NULL`)
	},
}

func TestSearchLeavesTimeForTheOtherTables(t *testing.T) {
	t.Parallel()
	for name, makeBusy := range busyTimers {
		for _, kind := range []string{"connection", "query only"} {
			t.Run(name+" "+kind, func(t *testing.T) {
				t.Parallel()
				s := newSite(t)
				s.fillEachTable()
				makeBusy(s)
				search := func(timeout time.Duration) ([]timersearch.Table, error) {
					var db timer.DB = queryOnlyDB{s.pool}
					if kind == "connection" {
						db = s.connectForSearch()
					}
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					return s.trySearch(ctx, db, "needle")
				}
				// The other tables get a share of the timeout, so a busy machine needs a longer one.
				var tables []timersearch.Table
				var err error
				for timeout := 2 * time.Second; timeout <= testwait.Limit && len(foundKeys(tables)) < 2; timeout *= 2 {
					tables, err = search(timeout)
				}
				require.NoError(t, err)
				require.ErrorContains(t, tables[0].Err, s.schema+".timers has timed out")
				require.Equal(t, []string{"outbox", "schedules"}, foundKeys(tables))
				s.awaitActiveSearches(0)
			})
		}
	}
}

// The statement must have stopped when Search returns, because a command then exits.
func TestSearchStopsOnTheServerWhenCancelled(t *testing.T) {
	t.Parallel()
	for name, makeBusy := range busyTimers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			s.fillEachTable()
			makeBusy(s)
			for _, db := range []timer.DB{s.connectForSearch(), s.pool} {
				ctx, cancel := context.WithCancel(t.Context())
				done := s.startSearch(ctx, db, "needle")
				s.awaitActiveSearches(1)
				cancel()
				got := <-done
				require.Zero(t, s.activeSearches(), "%T", db)
				require.NoError(t, got.err)
				for _, table := range got.tables {
					require.ErrorIs(t, table.Err, context.Canceled)
				}
			}
		})
	}
}

// A killed program closes its socket, and sends no request to cancel.
func TestSearchStopsOnTheServerWithoutItsClient(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.open(`LOCK TABLE ladder.timers`)
	conn := s.connectForSearch()
	clear(conn.PgConn().SecretKey()) // so the server ignores pgx's request to cancel
	socket := conn.PgConn().Conn()
	ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
	defer cancel()
	done := s.startSearch(ctx, conn, "needle")
	s.awaitActiveSearches(1)
	require.NoError(t, socket.Close())
	got := <-done
	require.NoError(t, got.err)
	require.Error(t, got.tables[0].Err)
	s.awaitActiveSearches(0)
}

func TestSearchFindsATimerThatMovesToTheOutbox(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.schedule(timer.Timer{Destination: "mail", Key: "needle"})
	move := s.open(`LOCK TABLE ladder.timers;
		WITH gone AS (DELETE FROM ladder.timers RETURNING *) INSERT INTO ladder.outbox SELECT gone.*, now() FROM gone`)
	done := s.startSearch(testwait.Context(t), s.pool, "needle")
	s.awaitActiveSearches(1)
	require.NoError(t, move.Commit(t.Context()))
	got := <-done
	require.NoError(t, got.err)
	require.Len(t, got.tables[1].Rows, 1)
}
