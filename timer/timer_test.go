package timer_test

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

func TestConfigIsChecked(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		config timer.Config
		says   string
	}{
		{timer.Config{Schema: `a"b`}, `Schema "a\"b"`},
		{timer.Config{Schema: strings.Repeat("s", 64)}, "at most 63 bytes"},
		{timer.Config{Horizon: -1}, "Horizon -1ns"},
		{timer.Config{MaxMessageBytes: -1}, "MaxMessageBytes -1"},
	} {
		_, err := timer.New(test.config)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, test.says)
	}
}

// noDB is for calls that must fail before they use the database.
type noDB struct{ timer.DB }

func TestScheduleRefusesBadTimers(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	for name, test := range map[string]struct {
		timer timer.Timer
		is    error
		says  string
	}{
		"no destination":       {timer.Timer{}, ladder.ErrInvalidDestination, "empty"},
		"long destination":     {timer.Timer{Destination: strings.Repeat("d", 178)}, ladder.ErrInvalidDestination, "177"},
		"wildcard":             {timer.Timer{Destination: "a.#"}, ladder.ErrInvalidDestination, "#"},
		"zero byte":            {timer.Timer{Destination: "a\x00"}, ladder.ErrInvalidDestination, "zero byte"},
		"long key":             {timer.Timer{Key: strings.Repeat("k", 256)}, timer.ErrInvalidKey, "255"},
		"key with a zero byte": {timer.Timer{Key: "a\x00b"}, timer.ErrInvalidKey, "zero byte"},
		"key in Latin-1":       {timer.Timer{Key: "\xe4"}, timer.ErrInvalidKey, "UTF-8"},
		"delay and instant":    {timer.Timer{Delay: 1, At: time.Now()}, ladder.ErrInvalidMessage, "both"},
		"delay too long":       {timer.Timer{Delay: 367 * 24 * time.Hour}, ladder.ErrDelayTooLong, "8784h"},
		"instant too far":      {timer.Timer{At: time.Now().AddDate(2, 0, 0)}, ladder.ErrDelayTooLong, "8784h"},
		"instant before time":  {timer.Timer{At: time.Unix(0, 0)}, ladder.ErrInvalidMessage, "year"},
		"large body":           {timer.Timer{Body: make([]byte, 64<<10+1)}, ladder.ErrMessageTooLarge, "65536"},
		"large headers":        {timer.Timer{Headers: map[string]string{"a": strings.Repeat("b", 32<<10)}}, ladder.ErrMessageTooLarge, "32768"},
		"header in Latin-1":    {timer.Timer{Headers: map[string]string{"a": "\xe4"}}, ladder.ErrInvalidMessage, "UTF-8"},
		"CC":                   {timer.Timer{Headers: map[string]string{"CC": "b"}}, ladder.ErrInvalidMessage, "CC"},
		"long header name":     {timer.Timer{Headers: map[string]string{strings.Repeat("h", 256): ""}}, ladder.ErrInvalidMessage, "255"},
		"long content type":    {timer.Timer{ContentType: strings.Repeat("t", 256)}, ladder.ErrInvalidMessage, "ContentType"},
		"content type":         {timer.Timer{ContentType: "\xff"}, ladder.ErrInvalidMessage, "ContentType"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if test.is != ladder.ErrInvalidDestination { //nolint:errorlint // the table's value itself
				test.timer.Destination = "mail"
			}
			_, err := timers.Schedule(t.Context(), noDB{}, test.timer)
			require.ErrorIs(t, err, test.is)
			require.ErrorContains(t, err, test.says)
		})
	}
}

func TestBadNamesAreRefused(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	for _, test := range []struct {
		destination, key string
		is               error
	}{{"", "a", ladder.ErrInvalidDestination}, {"mail", "", timer.ErrInvalidKey}, {"mail", "\xe4", timer.ErrInvalidKey}} {
		_, err := timers.Cancel(t.Context(), noDB{}, test.destination, test.key)
		require.ErrorIs(t, err, test.is)
		_, err = timers.Move(t.Context(), noDB{}, test.destination, test.key, time.Now())
		require.ErrorIs(t, err, test.is)
	}
	_, err = timers.List(t.Context(), noDB{}, "a.*", timer.ListOptions{})
	require.ErrorIs(t, err, ladder.ErrInvalidDestination)
}

func TestLongestDestinationFitsEveryLadder(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.schedule(timer.Timer{Destination: strings.Repeat("d", 177), Key: strings.Repeat("k", 255)})
	levels, err := ladder.LevelsFor(time.Millisecond, math.MaxInt64)
	if err == nil {
		t.Fatalf("a ladder can have %d levels", levels)
	}
	l, err := ladder.New(ladder.Config{Unit: time.Millisecond, Levels: 39})
	require.NoError(t, err)
	require.Equal(t, 177, l.MaxDestination())
	_, err = ladder.New(ladder.Config{Unit: time.Millisecond, Levels: 40})
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
}

func TestScheduleReplacesATimerOfTheSameKey(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	first := s.schedule(timer.Timer{Destination: "mail", Key: "a", Delay: time.Hour})
	require.False(t, first.Replaced)
	require.Equal(t, "a", first.Key)
	second := s.schedule(timer.Timer{Destination: "mail", Key: "a", Delay: 2 * time.Hour})
	require.True(t, second.Replaced)
	require.NotEqual(t, first.MessageID, second.MessageID)
	require.False(t, s.schedule(timer.Timer{Destination: "sms", Key: "a", Delay: time.Hour}).Replaced)
	entries := s.list("mail", timer.ListOptions{})
	require.Len(t, entries, 1)
	require.True(t, second.Due.Equal(entries[0].Due))
	require.Equal(t, second.MessageID, entries[0].MessageID)
}

func TestTimersWithoutAKeyAreApart(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	one := s.schedule(timer.Timer{Destination: "mail", Delay: time.Hour})
	two := s.schedule(timer.Timer{Destination: "mail", Delay: time.Hour})
	require.Equal(t, one.MessageID, one.Key)
	require.NotEqual(t, one.Key, two.Key)
	require.Equal(t, timer.Cancelled, s.cancel("mail", one.Key))
	require.Equal(t, 1, s.count("timers"))
}

// PostgreSQL stores microseconds. Times are rounded up, so that no timer is early.
func TestInstantsAreNeverRoundedDown(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	at := time.Now().Add(time.Hour).Truncate(time.Microsecond).Add(time.Nanosecond)
	require.True(t, s.schedule(timer.Timer{Destination: "mail", At: at}).Due.Equal(at.Add(999*time.Nanosecond)))
	s.schedule(timer.Timer{Destination: "mail", Key: "moved", Delay: time.Minute})
	verdict, err := s.timers.Move(t.Context(), s.pool, "mail", "moved", at)
	require.NoError(t, err)
	require.Equal(t, timer.Moved, verdict)
	require.True(t, s.list("mail", timer.ListOptions{Prefix: "moved"})[0].Due.Equal(at.Add(999*time.Nanosecond)))
}

func TestVerdicts(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	move := func(key string) timer.Verdict {
		verdict, err := s.timers.Move(t.Context(), s.pool, "mail", key, time.Now().Add(time.Hour))
		require.NoError(t, err)
		return verdict
	}
	require.Equal(t, timer.Absent, s.cancel("mail", "a"))
	require.Equal(t, timer.Absent, move("a"))
	s.schedule(timer.Timer{Destination: "mail", Key: "a", Delay: time.Hour})
	require.Equal(t, timer.Moved, move("a"))
	require.Equal(t, timer.Absent, s.cancel("sms", "a"))
	require.Equal(t, timer.Cancelled, s.cancel("mail", "a"))
	require.Equal(t, timer.Absent, s.cancel("mail", "a"))

	s.schedule(timer.Timer{Destination: "mail", Key: "a"})
	s.claim(1)
	require.Equal(t, timer.TooLate, move("a"))
	require.Equal(t, timer.TooLate, s.cancel("mail", "a"))
	// The old one is still being sent, so "a" cannot count as cancelled.
	require.False(t, s.schedule(timer.Timer{Destination: "mail", Key: "a", Delay: time.Hour}).Replaced)
	require.Equal(t, timer.Moved, move("a"))
	require.Equal(t, timer.TooLate, s.cancel("mail", "a"))
	require.Zero(t, s.count("timers"))
	require.Equal(t, 1, s.count("outbox"))
}

func TestTransactionsDecide(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.schedule(timer.Timer{Destination: "mail", Key: "kept", Delay: time.Hour})
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	_, err = s.timers.Schedule(t.Context(), tx, timer.Timer{Destination: "mail", Key: "new"})
	require.NoError(t, err)
	verdict, err := s.timers.Cancel(t.Context(), tx, "mail", "kept")
	require.NoError(t, err)
	require.Equal(t, timer.Cancelled, verdict)
	require.NoError(t, tx.Rollback(t.Context()))
	entries := s.list("mail", timer.ListOptions{})
	require.Len(t, entries, 1)
	require.Equal(t, "kept", entries[0].Key)
}

func TestListContains(t *testing.T) {
	t.Parallel()
	keys := []string{"a:Müller", "b:100%", "b:MÜLLER:1", "b:Mueller", "b:a_b", "b:axb", "b:müller:2", `b:x\.ÿ`, "c:müller"}
	for _, encoding := range []string{"UTF8", "SQL_ASCII", "LATIN1"} {
		s := newSiteAt(t, newDatabase(t, encoding))
		for i, key := range keys {
			s.schedule(timer.Timer{Destination: "mail", Key: key})
			if i == 2 {
				s.claim(3)
			}
		}
		list := func(prefix, contains string) (listed []string) {
			for options := (timer.ListOptions{Prefix: prefix, Contains: contains, Limit: 1}); ; {
				page := s.list("mail", options)
				if len(page) == 0 {
					return listed
				}
				listed, options.After = append(listed, page[0].Key), page[0].Key
			}
		}
		require.Equal(t, []string{"a:Müller", "b:MÜLLER:1", "b:müller:2", "c:müller"}, list("", "mÜl"), encoding)
		require.Equal(t, []string{"b:MÜLLER:1", "b:müller:2"}, list("b:", "müller"), encoding)
		require.Equal(t, []string{"b:Mueller", "b:MÜLLER:1", "b:müller:2"}, list("b:", "Ller"), encoding)
		require.Equal(t, []string{"b:100%"}, list("", "%"), encoding)
		require.Equal(t, []string{"b:a_b"}, list("", "a_b"), encoding)
		require.Equal(t, []string{`b:x\.ÿ`}, list("", `\.Ÿ`), encoding)
		require.Empty(t, list("", "ü.*"), encoding)
		_, err := s.timers.List(t.Context(), s.pool, "mail", timer.ListOptions{Contains: "\x00"})
		require.ErrorIs(t, err, timer.ErrInvalidKey)
	}
}

func TestListPages(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const highest = "\U0010FFFF" // of all runes
	keys := []string{"a", "b", "b%", "b-1", "b-2", "b-3", "b_1", "b" + highest, "b" + strings.Repeat(highest, 63), "bä", "c"}
	for _, key := range keys {
		s.schedule(timer.Timer{Destination: "mail", Key: key})
	}
	s.schedule(timer.Timer{Destination: "sms", Key: "b"})
	s.claim(len(keys) + 1)
	s.schedule(timer.Timer{Destination: "mail", Key: "b-2", Delay: time.Hour}) // in addition to the timer that is being sent

	list := func(prefix string) (listed []string, pages int) {
		for after := ""; ; pages++ {
			page := s.list("mail", timer.ListOptions{Prefix: prefix, After: after, Limit: 2})
			if len(page) == 0 {
				return listed, pages
			}
			for _, entry := range page {
				listed = append(listed, entry.Key)
			}
			after = page[len(page)-1].Key
		}
	}
	all, pages := list("")
	require.Equal(t, []string{"a", "b", "b%", "b-1", "b-2", "b-2", "b-3", "b_1", "bä", "b" + highest, "b" + strings.Repeat(highest, 63), "c"}, all)
	require.Equal(t, 6, pages)
	some, _ := list("b-")
	require.Equal(t, []string{"b-1", "b-2", "b-2", "b-3"}, some)
	some, _ = list("b")
	require.Len(t, some, 10)

	_, err := s.timers.List(t.Context(), s.pool, "mail", timer.ListOptions{Limit: -1})
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
}

func TestDestinations(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, destinations := range [][]string{{}, {"mail"}, {"mail", "push", "sms"}} { // the earlier ones are being sent
		for _, destination := range destinations {
			for _, key := range []string{"a", "b"} {
				s.schedule(timer.Timer{Destination: destination, Key: key})
			}
		}
		listed, err := s.timers.Destinations(t.Context(), s.pool)
		require.NoError(t, err)
		require.Equal(t, destinations, listed)
		s.claim(2 * len(destinations))
	}
}

func TestFirstTime(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ctx := t.Context()
	first := func(tx timer.DB, queue, id string) bool {
		first, err := s.timers.FirstTime(ctx, tx, queue, id)
		require.NoError(t, err)
		return first
	}
	undone, err := s.pool.Begin(ctx)
	require.NoError(t, err)
	require.True(t, first(undone, "mailer", "1"))
	require.False(t, first(undone, "mailer", "1"))
	require.NoError(t, undone.Rollback(ctx))
	committed := func(queue, id string) (yes bool) {
		require.NoError(t, pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
			yes = first(tx, queue, id)
			return nil
		}))
		return yes
	}
	require.True(t, committed("mailer", "1"))
	require.False(t, committed("mailer", "1"))
	require.True(t, committed("biller", "1"))

	// A concurrent call waits for the end of the first transaction.
	one, err := s.pool.Begin(ctx)
	require.NoError(t, err)
	require.True(t, first(one, "mailer", "2"))
	other, err := s.pool.Begin(ctx)
	require.NoError(t, err)
	defer other.Rollback(ctx) //nolint:errcheck // the answer counts
	second := make(chan bool)
	go func() {
		again, err := s.timers.FirstTime(ctx, other, "mailer", "2")
		second <- again || err != nil
	}()
	require.NoError(t, one.Commit(ctx))
	require.False(t, <-second)

	for _, id := range []string{"", "\xff", "a\x00"} {
		_, err := s.timers.FirstTime(ctx, noDB{}, "mailer", id)
		require.ErrorIs(t, err, ladder.ErrInvalidMessage)
	}
	for range 2 { // each attempt says what to do
		_, err := s.timers.FirstTime(ctx, noDB{}, "mailer", "")
		require.ErrorContains(t, err, "pass FirstTime an id from its body")
	}
}

// Outside of a transaction the record would stay when the effect fails, and the next attempt would be
// skipped.
func TestFirstTimeNeedsATransaction(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ctx := t.Context()
	standard, err := sql.Open("pgx", postgrestest.URL(t))
	require.NoError(t, err)
	defer standard.Close() //nolint:errcheck // only the queries count
	standardConn, err := standard.Conn(ctx)
	require.NoError(t, err)
	defer standardConn.Close() //nolint:errcheck // as above
	pooled, err := s.pool.Acquire(ctx)
	require.NoError(t, err)
	defer pooled.Release()
	for name, db := range map[string]timer.DB{
		"sql.DB": timer.SQL(standard), "sql.Conn": timer.SQL(standardConn), "wrapped sql.DB": timer.SQL(struct{ *sql.DB }{standard}),
		"pgxpool.Pool": s.pool, "pgxpool.Conn": pooled, "pgx.Conn": pooled.Conn(), "wrapped pool": struct{ timer.DB }{s.pool},
	} {
		for range 2 {
			first, err := s.timers.FirstTime(ctx, db, "mailer", "1")
			require.ErrorIs(t, err, timer.ErrNoTransaction, name)
			require.False(t, first, name)
		}
		require.Zero(t, s.count("handled"), name)
	}

	// A connection on which the user has begun a transaction will do.
	_, err = standardConn.ExecContext(ctx, "BEGIN")
	require.NoError(t, err)
	for _, want := range []bool{true, false} {
		first, err := s.timers.FirstTime(ctx, timer.SQL(standardConn), "mailer", "1")
		require.NoError(t, err)
		require.Equal(t, want, first)
	}
	_, err = standardConn.ExecContext(ctx, "ROLLBACK")
	require.NoError(t, err)
}

// All drivers and protocols give the same answers. Some poolers support only the simple protocol.
func TestHandles(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ctx := t.Context()
	standard, err := sql.Open("pgx", postgrestest.URL(t))
	require.NoError(t, err)
	defer standard.Close() //nolint:errcheck // only the queries count
	tx, err := standard.BeginTx(ctx, nil)
	require.NoError(t, err)
	defer tx.Rollback() //nolint:errcheck // as above
	handles := map[string]timer.DB{"sql.DB": timer.SQL(standard), "sql.Tx": timer.SQL(tx), "pool": s.pool}
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeExec, pgx.QueryExecModeDescribeExec, pgx.QueryExecModeCacheDescribe} {
		config, err := pgx.ParseConfig(postgrestest.URL(t))
		require.NoError(t, err)
		config.DefaultQueryExecMode = mode
		conn, err := pgx.ConnectConfig(ctx, config)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, conn.Close(context.Background())) })
		handles[mode.String()] = conn
	}
	inTransaction := func(db timer.DB, do func(tx timer.DB)) {
		beginner, ok := db.(interface {
			Begin(ctx context.Context) (pgx.Tx, error)
		})
		if !ok {
			do(timer.SQL(tx))
			return
		}
		require.NoError(t, pgx.BeginFunc(ctx, beginner, func(tx pgx.Tx) error {
			do(tx)
			return nil
		}))
	}
	for name, db := range handles {
		require.NoError(t, s.timers.Migrate(ctx, db), name)
		body := []byte("\x00\xff'\\")
		at := time.Now().Add(time.Hour).Truncate(time.Microsecond)
		for _, timer := range []timer.Timer{
			{Destination: name, Key: "delay", Delay: time.Hour, Headers: map[string]string{"a'b": `\"`}, Body: body},
			{Destination: name, Key: "instant", At: at},
		} {
			_, err := s.timers.Schedule(ctx, db, timer)
			require.NoError(t, err, name)
		}
		entries, err := s.timers.List(ctx, db, name, timer.ListOptions{})
		require.NoError(t, err, name)
		require.Len(t, entries, 2, name)
		require.True(t, at.Equal(entries[1].Due), name)
		for _, want := range []bool{true, false} {
			inTransaction(db, func(tx timer.DB) {
				first, err := s.timers.FirstTime(ctx, tx, name, "1")
				require.NoError(t, err, name)
				require.Equal(t, want, first, name)
			})
		}
		verdict, err := s.timers.Move(ctx, db, name, "delay", at)
		require.NoError(t, err, name)
		require.Equal(t, timer.Moved, verdict, name)
		verdict, err = s.timers.Cancel(ctx, db, name, "delay")
		require.NoError(t, err, name)
		require.Equal(t, timer.Cancelled, verdict, name)
	}
}

func TestMigrateAtOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	timers, err := timer.New(timer.Config{Schema: s.schema + "-Ärger"})
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := s.pool.Exec(context.Background(), fmt.Sprintf(`DROP SCHEMA "%s-Ärger" CASCADE`, s.schema))
		require.NoError(t, err)
	})
	_, err = timers.Schedule(t.Context(), s.pool, timer.Timer{Destination: "mail"})
	require.ErrorContains(t, err, "call Migrate")
	var answer *pgconn.PgError
	require.ErrorAs(t, err, &answer)
	var group sync.WaitGroup
	for range 8 {
		group.Go(func() {
			if err := timers.Migrate(context.Background(), s.pool); err != nil {
				t.Error(err)
			}
		})
	}
	group.Wait()
	// A migration tool runs the same statements as one script.
	_, err = s.pool.Exec(t.Context(), timers.Migration())
	require.NoError(t, err)
	_, err = timers.Schedule(t.Context(), s.pool, timer.Timer{Destination: "mail"})
	require.NoError(t, err)
}

// Connections that were used before have cached that the schema does not exist.
func TestReplicasMigrateAtOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const replicas = 8
	var connections [replicas]*pgxpool.Conn
	for i := range connections {
		var err error
		connections[i], err = s.pool.Acquire(t.Context())
		require.NoError(t, err)
		t.Cleanup(connections[i].Release)
	}
	for deployment := range 6 {
		schema := fmt.Sprintf("%s_%d", s.schema, deployment)
		timers, err := timer.New(timer.Config{Schema: schema})
		require.NoError(t, err)
		var group errgroup.Group
		for _, conn := range connections {
			group.Go(func() error {
				if deployment%2 == 0 {
					return timers.Migrate(t.Context(), conn)
				}
				return pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error { // as a migration tool does
					_, err := tx.Exec(t.Context(), `SELECT FROM information_schema.tables`)
					return cmp.Or(err, timers.Migrate(t.Context(), tx))
				})
			})
		}
		err = group.Wait()
		_, dropErr := connections[0].Exec(t.Context(), `DROP SCHEMA IF EXISTS `+schema+` CASCADE`)
		require.NoError(t, errors.Join(err, dropErr))
	}
}

// Owners of a schema may not be allowed to create others.
func TestOwnerOfTheSchemaCanMigrate(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	owner, schema := s.schema+"_owner", s.schema+"_owned"
	_, err := s.pool.Exec(t.Context(), fmt.Sprintf(`CREATE ROLE %s; CREATE SCHEMA %s AUTHORIZATION %[1]s`, owner, schema))
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := s.pool.Exec(context.Background(), fmt.Sprintf(`DROP SCHEMA %s CASCADE; DROP ROLE %s`, schema, owner))
		require.NoError(t, err)
	})
	timers, err := timer.New(timer.Config{Schema: schema})
	require.NoError(t, err)
	migrations := map[string]func(pgx.Tx) error{
		"Migrate": func(tx pgx.Tx) error { return timers.Migrate(t.Context(), tx) },
		"Migration": func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), timers.Migration())
			return err
		},
	}
	for name, migrate := range migrations {
		undone := errors.New("undone")
		require.ErrorIs(t, pgx.BeginFunc(t.Context(), s.pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), `SET LOCAL ROLE `+owner)
			if err := cmp.Or(err, migrate(tx)); err != nil {
				return err
			}
			_, err = timers.Schedule(t.Context(), tx, timer.Timer{Destination: "mail"})
			return cmp.Or(err, undone)
		}), undone, name)
	}
}
