package timer_test

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

func TestRunsComeOnceWhenClocksChange(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-03-27T12:00Z", "default_query_exec_mode=exec") // as behind PgBouncer
	s.repeat(timer.Recurring{Key: "night", Cron: "30 2 * * *", Zone: "Europe/Berlin", ContentType: "text/plain", Headers: map[string]string{"tenant": "7"}})
	inbox := s.start(timer.RelayConfig{})
	s.pass("2021-03-28T01:29:59Z")
	require.Empty(t, s.spans(inbox), brokertest.LostOrEarly+"a run is early")
	for _, at := range []string{"2021-03-28T01:30Z", "2021-10-30T00:30Z", "2021-10-31T00:30Z", "2021-10-31T01:30Z"} {
		s.pass(at)
	}
	require.ElementsMatch(t, []string{
		"night 03-28 03:30 CEST to 03-29 02:30",
		"night 03-29 02:30 CEST to 10-31 02:30", // one run for all that were missed
		"night 10-31 02:30 CEST to 11-01 02:30",
	}, s.spans(inbox))
	run := inbox.all()[slices.IndexFunc(inbox.all(), func(a arrival) bool { return a.Headers["recurring-run"] == "2021-03-28T03:30:00+02:00" })]
	require.Equal(t, "text/plain", run.ContentType)
	require.Subset(t, run.Headers, amqp.Table{"tenant": "7", "recurring-next-run": "2021-03-29T02:30:00+02:00", "recurring-zone": "Europe/Berlin", "recurring-key": "night"})
}

func TestRepeatChangesOnlyWhatDiffers(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	daily := timer.Recurring{Key: "digest", Cron: "0 8 * * *", Headers: map[string]string{"a": "1", "b": "2"}}
	require.True(t, s.repeat(daily))
	const version = `SELECT xmin FROM ladder.recurring`
	before := s.ask(s.pool, version)
	daily.Zone = "UTC"
	require.False(t, s.repeat(daily))
	require.Equal(t, before, s.ask(s.pool, version))

	daily.Cron = "0 9 * * *"
	require.True(t, s.repeat(daily))
	require.Equal(t, "06-01 09:00 UTC", s.next("digest"))
	daily.Zone = "America/New_York"
	require.True(t, s.repeat(daily))
	require.Equal(t, "06-01 09:00 EDT", s.next("digest"))

	s.setClock("2021-06-03T00:00Z")
	require.True(t, s.do(s.timers.PauseRepeat, "digest"))
	require.False(t, s.repeat(daily), "a start of the program")
	daily.Body, daily.Cron = []byte("new"), "0 10 * * *"
	require.True(t, s.repeat(daily))
	newYork, err := time.LoadLocation("America/New_York")
	require.NoError(t, err)
	entry := s.schedules(timer.ListOptions{})[0]
	require.True(t, entry.Paused)
	at := func(day, hour int) time.Time { return time.Date(2021, 6, day, hour, 0, 0, 0, newYork) }
	require.Equal(t, fmt.Sprint([]time.Time{at(1, 9), at(3, 10), at(4, 10)}), fmt.Sprint(entry.Next), "the due run stays")
}

// The relay sends the run of 08:00 while Repeat, which began before, waits for the row.
func TestRepeatDuringARunDoesNotDoubleIt(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:59:59Z")
	s.repeat(timer.Recurring{Key: "a", Cron: "0 8 * * *"})
	relay := s.open(`UPDATE ladder.recurring SET next = '2021-06-02T08:00Z'`)
	var group errgroup.Group
	group.Go(func() error {
		_, err := s.timers.Repeat(t.Context(), s.pool, timer.Recurring{Destination: "mail", Key: "a", Cron: "0 8,20 * * *"})
		return err
	})
	pid := relay.Conn().PgConn().PID()
	require.Eventually(t, func() bool {
		return s.ask(s.pool, fmt.Sprintf(`SELECT count(*) FROM pg_stat_activity WHERE %d = ANY (pg_blocking_pids(pid))`, pid)) == "1"
	}, testwait.Limit, 5*time.Millisecond)
	s.setClock("2021-06-01T08:00:01Z")
	require.NoError(t, relay.Commit(t.Context()))
	require.NoError(t, group.Wait())
	require.Equal(t, "06-01 20:00 UTC", s.next("a"))
}

func TestTransactionsDecideAboutSchedules(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	for _, key := range []string{"ended", "kept", "other"} {
		s.repeat(timer.Recurring{Key: key, Cron: "0 8 * * *"})
	}
	committed, undone := s.open(`SELECT`), s.open(`SELECT`)
	for key, tx := range map[string]pgx.Tx{"ended": committed, "kept": undone} {
		ended, err := s.timers.EndRepeat(t.Context(), tx, "mail", key)
		require.NoError(t, err)
		require.True(t, ended)
		_, err = s.timers.Repeat(t.Context(), tx, timer.Recurring{Destination: "mail", Key: "with " + key, Cron: "0 8 * * *", Body: []byte("with " + key)})
		require.NoError(t, err)
	}
	inbox := s.start(timer.RelayConfig{})
	s.setClock("2021-06-01T08:00Z")
	require.Equal(t, "other", string(inbox.wait(t, 1)[0].Body), "open transactions hold up no other schedule")
	require.NoError(t, committed.Commit(t.Context()))
	require.NoError(t, undone.Rollback(t.Context()))
	s.pass("2021-06-01T08:00Z")
	const span = " 06-01 08:00 UTC to 06-02 08:00"
	require.ElementsMatch(t, []string{"other" + span, "kept" + span, "with ended" + span}, s.spans(inbox))
	require.False(t, s.do(s.timers.EndRepeat, "ended"))
}

func TestSkipLateDropsOnlyRunsThatAreTooLate(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:30Z")
	for key, skipLate := range map[string]time.Duration{"never": 0, "all": 9 * time.Minute, "exact": 10 * time.Minute, "some": 90 * time.Minute, "none": 3 * time.Hour} {
		s.repeat(timer.Recurring{Key: key, Cron: "@hourly", SkipLate: skipLate})
	}
	observer, logged := &stops{watcher: newWatcher()}, make(brokertest.Log, 100)
	inbox := s.start(timer.RelayConfig{Observer: observer, Logger: slog.New(slog.NewTextHandler(logged, nil))})
	s.pass("2021-06-01T10:10Z")
	require.ElementsMatch(t, []string{
		"never 06-01 08:00 UTC to 06-01 11:00", "none 06-01 08:00 UTC to 06-01 11:00",
		"some 06-01 09:00 UTC to 06-01 11:00", "exact 06-01 10:00 UTC to 06-01 11:00",
	}, s.spans(inbox))
	require.Equal(t, "06-01 11:00 UTC", s.next("all"))
	require.Contains(t, logged.WaitFor(t, "SkipLate"), "schedules=3")
	require.Eventually(t, func() bool { return observer.skipped.Load() == 3 }, testwait.Limit, 5*time.Millisecond)
}

func TestPauseResumeAndRunNow(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	s.repeat(timer.Recurring{Key: "a", Cron: "0 8 * * *"})
	s.repeat(timer.Recurring{Key: "b", Cron: "0 8 3 * *"}) // shows that the relay has looked
	for _, method := range []func(context.Context, timer.DB, string, string) (bool, error){s.timers.PauseRepeat, s.timers.ResumeRepeat, s.timers.RunNow} {
		require.False(t, s.do(method, "unknown"))
	}
	require.True(t, s.do(s.timers.PauseRepeat, "a"))
	require.Zero(t, s.measured().paused.Load(), "it has missed nothing")
	inbox := s.start(timer.RelayConfig{})
	s.pass("2021-06-03T12:00Z")
	observer := s.measured()
	require.EqualValues(t, 1, observer.paused.Load())
	status, err := s.timers.Status(t.Context(), s.pool)
	require.NoError(t, err)
	require.Equal(t, timer.Status{Paused: 1}, status)
	require.Less(t, observer.lastOverdue(), time.Hour)
	plain := newWatcher()
	s.relay(newPublisher(t, "amqp://127.0.0.1:1"), timer.RelayConfig{Observer: plain})
	require.Eventually(t, func() bool { return plain.lastOverdue() > 48*time.Hour }, testwait.Limit, 10*time.Millisecond, "nothing else tells this observer")

	require.True(t, s.do(s.timers.RunNow, "a"))
	s.pass("2021-06-03T12:00Z")
	want := []string{"b 06-03 08:00 UTC to 07-03 08:00", "a 06-03 12:00 UTC to 06-03 12:00"}
	require.ElementsMatch(t, want, s.spans(inbox))
	require.True(t, s.do(s.timers.ResumeRepeat, "a"))
	s.pass("2021-06-03T12:00Z")
	require.ElementsMatch(t, append(want, "a 06-01 08:00 UTC to 06-04 08:00"), s.spans(inbox))
	for _, a := range inbox.all() {
		key, _ := a.Headers["recurring-key"].(string)
		require.Equal(t, string(a.Body), key, "runs have their schedule's key, and timers have none")
	}
}

// No run is made during an outage of the broker, so that one can stand for all.
func TestOverdueSchedulesAreReported(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	s.repeat(timer.Recurring{Key: "a", Cron: "0 8 * * *"})
	s.setClock("2021-06-01T11:00Z")
	require.GreaterOrEqual(t, s.measured().lastOverdue(), 3*time.Hour)
	status, err := s.timers.Status(t.Context(), s.pool)
	require.NoError(t, err)
	require.Equal(t, timer.Status{Overdue: 3 * time.Hour}, status)
	require.Equal(t, "06-01 08:00 UTC", s.next("a"))
}

func TestUnreadableSchedulesStayOverdueAndHoldUpNoOthers(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	s.repeat(timer.Recurring{Key: "known", Cron: "0 8 * * *"})
	s.run(`INSERT INTO ladder.recurring (destination, key, cron, zone, skip_late, next, content_type, headers, body)
		SELECT 'mail', 'new ' || i, '@daily', 'Mars/Olympus', '0', now(), '', '{}', '' FROM generate_series(1, 600) AS i`)
	s.setClock("2021-06-01T08:00Z")
	logged := make(brokertest.Log, 100)
	inbox := s.start(timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	require.Equal(t, "known", string(inbox.wait(t, 1)[0].Body))
	require.Contains(t, logged.WaitFor(t, "cannot read a schedule"), "Mars/Olympus")
	require.GreaterOrEqual(t, s.measured().lastOverdue(), time.Hour)
	require.Contains(t, s.schedules(timer.ListOptions{Prefix: "new"})[0].Error, "Mars/Olympus")
}

func TestSchedulesBeginAfterMigrateAndGrant(t *testing.T) {
	owner := newSiteOfVersion1(t)
	owner.run(`CREATE ROLE ladder LOGIN PASSWORD 'secret'; GRANT USAGE ON SCHEMA ladder TO ladder;
		GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ladder TO ladder`)
	t.Cleanup(func() {
		_, err := owner.pool.Exec(context.Background(), owner.inSchema(`DROP OWNED BY ladder; DROP ROLE ladder`))
		require.NoError(t, err)
	})
	config := owner.pool.Config()
	config.ConnConfig.User, config.ConnConfig.Password = owner.schema, "secret"
	user := *owner
	var err error
	user.pool, err = pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(user.pool.Close)
	inbox := clockSite{&user}.start(timer.RelayConfig{})
	repeatFails := func(hint string, sent int) {
		_, err := user.timers.Repeat(t.Context(), user.pool, timer.Recurring{Destination: "mail", Key: "a", Cron: "@yearly"})
		require.ErrorContains(t, err, hint)
		user.schedule(timer.Timer{Destination: "mail"})
		inbox.wait(t, sent)
		_, err = user.timers.Destinations(t.Context(), user.pool)
		require.NoError(t, err)
	}
	repeatFails("call Migrate", 1)
	require.NoError(t, owner.timers.Migrate(t.Context(), owner.pool))
	owner.repeat(timer.Recurring{Key: "a", Cron: "@yearly"})
	owner.run(`UPDATE ladder.recurring SET next = now()`)
	repeatFails("also on those that Migrate has added", 2)

	status, err := user.timers.Status(t.Context(), user.pool)
	require.NoError(t, err)
	require.True(t, status.SchedulesUnseen)
	logged := make(brokertest.Log, 100)
	user.relay(newPublisher(t, "amqp://127.0.0.1:1"), timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	logged.WaitFor(t, "cannot run schedules: grant")
	owner.run(`GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ladder TO ladder`)
	require.Equal(t, "a", string(inbox.wait(t, 3)[2].Body))
}

func TestSchedulesAreListed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	handle, err := sql.Open("pgx", postgrestest.URL(t))
	require.NoError(t, err)
	defer handle.Close() //nolint:errcheck // only the queries count
	db := timer.SQL(handle)
	for _, key := range []string{"b/2", "a/Äpfel", "b/1", "c"} {
		_, err := s.timers.Repeat(t.Context(), db, timer.Recurring{Destination: "mail", Key: key, Cron: "@weekly", SkipLate: time.Hour})
		require.NoError(t, err)
	}
	s.repeat(timer.Recurring{Destination: "bills", Key: "b/3", Cron: "@monthly"})
	for want, options := range map[string]timer.ListOptions{
		"a/Äpfel b/1 b/2 c": {}, "b/1 b/2": {Prefix: "b/"}, "b/2": {After: "b/1", Limit: 1}, "a/Äpfel": {Contains: "äP"}, "c": {Contains: "C"},
	} {
		entries, err := s.timers.Schedules(t.Context(), db, "mail", options)
		require.NoError(t, err)
		var keys []string
		for _, e := range entries {
			keys = append(keys, e.Key)
			require.Equal(t, timer.ScheduleEntry{Key: e.Key, Cron: "@weekly", Zone: "UTC", SkipLate: time.Hour, Next: e.Next}, e)
			require.Equal(t, 14*24*time.Hour, e.Next[2].Sub(e.Next[0]))
		}
		require.Equal(t, want, strings.Join(keys, " "))
	}
	for key, want := range map[string]bool{"c": true, "unknown": false} {
		found, err := s.timers.RunNow(t.Context(), db, "mail", key)
		require.NoError(t, err)
		require.Equal(t, want, found)
	}
	s.schedule(timer.Timer{Destination: "orders"})
	destinations, err := s.timers.Destinations(t.Context(), db)
	require.NoError(t, err)
	require.Equal(t, []string{"bills", "mail", "orders"}, destinations)
}

func TestStoppedSchedulesAreListed(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	for key, cron := range map[string]string{"a": "59 7 * * *", "b": "58 7 * * *", "c": "@yearly", "d": "@yearly"} {
		s.repeat(timer.Recurring{Key: key, Cron: cron})
	}
	s.do(s.timers.PauseRepeat, "d")
	s.setClock("2021-06-01T07:59:30Z")
	var states []string
	for _, e := range s.schedules(timer.ListOptions{Stopped: true}) {
		states = append(states, fmt.Sprint(e.Key, " ", e.Overdue, " ", e.Paused))
	}
	require.Equal(t, []string{"b true false", "d false true"}, states)
	require.False(t, s.schedules(timer.ListOptions{Prefix: "a"})[0].Overdue)
	require.Empty(t, s.schedules(timer.ListOptions{Prefix: "c", Stopped: true}))
}

// Migration tools run the script in a transaction. Relays lock the tables in the other order.
func TestMigrationAgainDoesNotWaitForSchedules(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.open(`LOCK ladder.recurring IN ROW EXCLUSIVE MODE`)
	_, err := s.pool.Exec(testwait.Context(t), s.timers.Migration())
	require.NoError(t, err)
}

func TestInvalidSchedulesAreRefused(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{MaxMessageBytes: 1})
	require.NoError(t, err)
	for text, test := range map[string]struct {
		change func(*timer.Recurring)
		want   error
	}{
		`hour "24"`:        {func(r *timer.Recurring) { r.Cron = "0 24 * * *" }, timer.ErrInvalidSchedule},
		`Zone "Berlin"`:    {func(r *timer.Recurring) { r.Zone = "Berlin" }, timer.ErrInvalidSchedule},
		"SkipLate 60ns":    {func(r *timer.Recurring) { r.SkipLate = 60 }, timer.ErrInvalidSchedule},
		"hundred years":    {func(r *timer.Recurring) { r.SkipLate = 1<<63 - 1 }, timer.ErrInvalidSchedule},
		"SkipLate -1h":     {func(r *timer.Recurring) { r.SkipLate = -time.Hour }, timer.ErrInvalidSchedule},
		`"": the key`:      {func(r *timer.Recurring) { r.Key = "" }, timer.ErrInvalidKey},
		"1 to 230 bytes":   {func(r *timer.Recurring) { r.Key = strings.Repeat("k", 231) }, timer.ErrInvalidKey},
		"destination":      {func(r *timer.Recurring) { r.Destination = "#" }, ladder.ErrInvalidDestination},
		"body has 2 bytes": {func(r *timer.Recurring) { r.Body = []byte("ab") }, ladder.ErrMessageTooLarge},
	} {
		r := timer.Recurring{Destination: "mail", Key: "a", Cron: "@daily"}
		test.change(&r)
		_, err := timers.Repeat(t.Context(), nil, r)
		require.ErrorIs(t, err, test.want, text)
		require.ErrorContains(t, err, text)
	}
}

func TestSuperseded(t *testing.T) {
	t.Parallel()
	run := func(until any) *ladder.Delivery {
		d := new(ladder.Delivery)
		d.Headers = amqp.Table{"recurring-run": "2021-06-01T08:00:00+02:00", "recurring-next-run": until, "recurring-zone": "Mars/Olympus"}
		return d
	}
	require.True(t, timer.Superseded(run("2021-06-02T08:00:00+02:00")))
	require.False(t, timer.Superseded(run(time.Now().Add(time.Hour).Format(time.RFC3339))))
	require.False(t, timer.Superseded(run("2021-06-01T08:00:00+02:00")), "a run of RunNow")
	for _, d := range []*ladder.Delivery{{}, run("soon"), run(int64(1))} {
		require.False(t, timer.Superseded(d))
		_, _, ok := timer.Span(d)
		require.False(t, ok)
	}
	from, _, ok := timer.Span(run("2021-06-02T08:00:00+02:00"))
	require.True(t, ok)
	require.Equal(t, 8, from.Hour(), "an unknown zone leaves the offset")
}

func TestNextRunsRefuses(t *testing.T) {
	t.Parallel()
	_, err := timer.Recurring{Cron: "0 9 ? * 2-6"}.NextRuns(time.Now(), 1)
	require.ErrorIs(t, err, timer.ErrInvalidSchedule)
	for _, n := range []int{0, 10_001} {
		_, err = timer.Recurring{Cron: "@daily"}.NextRuns(time.Now(), n)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	}
}

func TestAPrefixSetsTheZoneOfASchedule(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	s.repeat(timer.Recurring{Key: "a", Cron: "CRON_TZ=Asia/Tokyo 0 9 * * *"})
	stored := s.schedules(timer.ListOptions{})[0]
	require.Equal(t, "Asia/Tokyo", stored.Zone)
	require.Equal(t, "2021-06-02T09:00:00+09:00", stored.Next[0].Format(time.RFC3339))
}
