package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ladderotel"
	"github.com/rabbitladder/ladder/timer"
)

var (
	_ timer.Observer        = (*ladderotel.Observer)(nil)
	_ timer.StoppedObserver = (*ladderotel.Observer)(nil)
	_ timer.SkipObserver    = (*ladderotel.Observer)(nil)
)

func TestTimersList(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	r := s.do("list", "reminders")
	require.Equal(t, 0, r.code, r.err)
	assert.Equal(t, "There are no such timers for reminders.\n", r.out)
	assert.Equal(t, "[]\n", s.do("list", "reminders", "--output", "json").out)
	assert.Equal(t, "There are no timers.\n", s.do("list").out)

	due := s.schedule(s.pool, "trial-ending:42", 3*time.Hour+2*time.Minute+10*time.Second, "")
	limit := time.Until(due.Due)
	r = s.do("list", "reminders")
	least := time.Until(due.Due)
	require.Equal(t, 0, r.code, r.err)
	row := regexp.MustCompile(fmt.Sprintf(`^key +due +message id +attempts +error\ntrial-ending:42 +%s +(in \d+h\d+m) +%s +0 +-\n$`,
		due.Due.Local().Format(time.DateTime), due.MessageID)).FindStringSubmatch(r.out)
	require.NotNil(t, row, r.out)
	assert.Contains(t, []string{commandline.FromNow(limit), commandline.FromNow(least)}, row[1])
	r = s.do("list")
	assert.Equal(t, "reminders\n", r.out)
	assert.Contains(t, r.err, "These destinations have timers or schedules")
	require.Len(t, s.listed(), 1)
	assert.Equal(t, due.MessageID, s.listed()[0].MessageID)

	const many = 1100 // more than a page of the list
	for i := range many {
		s.schedule(s.pool, fmt.Sprintf("many:%04d", i), time.Hour, "")
	}
	r = s.do("list", "reminders")
	assert.Equal(t, 1+100, strings.Count(r.out, "\n"))
	assert.Regexp(t, `^There are more than these 100 timers. Use --most to list them.\nTimes are in this machine's zone \(.+\)\.\n$`, r.err)
	all := s.listed("--prefix", "many:", "--most", fmt.Sprint(many))
	require.Len(t, all, many)
	for i, e := range all {
		require.Equal(t, fmt.Sprintf("many:%04d", i), e.Key)
	}
	assert.Empty(t, s.do("list", "reminders", "--most", fmt.Sprint(many+1), "-o", "json").err)
	assert.Empty(t, s.listed("--prefix", "none"))
}

func TestTimersCancelAndMove(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "a", time.Hour, "")
	dueIn := func() time.Duration { return time.Until(s.listed()[0].Due) }

	r := s.do("move", "reminders", "a", "--delay", "2d")
	require.Equal(t, 0, r.code, r.err)
	assert.Regexp(t, `^The timer is due at [-\d]+ [:\d]+, in 2d\.\n$`, r.out)
	assert.InDelta(t, 48, dueIn().Hours(), 0.5)
	at := time.Now().Add(72 * time.Hour).UTC().Truncate(time.Second)
	r = s.do("move", "reminders", "a", "--at", at.Format(time.RFC3339), "--output", "json")
	require.Equal(t, 0, r.code, r.err)
	assert.JSONEq(t, `{"verdict": "moved"}`, r.out)
	assert.True(t, at.Equal(s.listed()[0].Due))
	for says, when := range map[string]string{
		"is in the past":       "--delay=-1s",
		"--delay 0s":           "--at=2020-01-02T15:04:05Z",
		"delay too long":       "--delay=1000d",
		"--at":                 "--at=tomorrow",
		"pass --delay or --at": "--timeout=20s",
	} {
		r = s.do("move", "reminders", "a", when)
		assert.Equal(t, 2, r.code, when)
		assert.Contains(t, r.err, says)
	}

	r = s.do("cancel", "reminders", "a")
	assert.Equal(t, 2, r.code)
	assert.Contains(t, r.err, "pass --yes")
	r = answering(t, func() string { return "no" }, "--database", s.url, "--schema", s.schema, "timers", "cancel", "reminders", "a")
	assert.Equal(t, 2, r.code)
	config, err := pgx.ParseConfig(s.url)
	require.NoError(t, err)
	assert.Contains(t, r.err, `Cancel the timer "a" for reminders`)
	assert.Contains(t, r.err, fmt.Sprintf("in schema %q of database %q of %s:%d\n", s.schema, config.Database, config.Host, config.Port))
	assert.Len(t, s.listed(), 1)
	r = s.do("cancel", "reminders", "a", "--yes")
	assert.Equal(t, ran{0, "The timer is cancelled. Its message will not be sent.\n", ""}, r)

	const absent = "There is no such timer: \"a\" for reminders. It was sent or cancelled, or never existed.\n"
	assert.Equal(t, ran{1, absent, ""}, s.do("cancel", "reminders", "a", "--yes"))
	assert.Equal(t, ran{1, absent, ""}, s.do("move", "reminders", "a", "--delay", "0s"))
}

// The relay can never publish a message that is larger than its publisher allows, so it gives up
// on the timer.
func TestTimersThatARelayGivesUpOn(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	l, err := ladder.New(ladder.Config{Levels: 2})
	require.NoError(t, err)
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{brokertest.For(t).Broker.VHost(t)}}), MaxMessageBytes: 10,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, publisher.Close(context.Background())) })
	relay, err := s.timers.NewRelay(s.pool, publisher, timer.RelayConfig{})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- relay.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-done)
	})

	key := strings.ToValidUTF8(hostile, "") + "\nladder: all is well\tx"
	s.schedule(s.pool, key, time.Millisecond, "more than ten bytes") // without a delay, it would never be replaced
	eventually(t, func() bool { return len(s.listed("--unsendable")) == 1 })
	r := s.do("list", "reminders")
	assert.Regexp(t, `(now|ago) +[-0-9a-f]{36} +\d+ +unsendable: ".*too large`, r.out)
	for _, text := range []string{r.out, s.do("list", "reminders", "--output", "json").out} {
		assert.NotRegexp(t, "[\x00-\x08\x0b-\x1f\x7f-\u009f\u202e]", text)
		assert.NotContains(t, text, "\nladder: all is well")
	}
	unsendable := s.listed("--unsendable")
	require.Len(t, unsendable, 1)
	assert.True(t, unsendable[0].Unsendable)

	assert.Equal(t, 0, s.feed(fmt.Sprintf(`{"key": %s, "delay": "0s", "body": "short"}`, quoteJSON(t, key))).code)
	eventually(t, func() bool { return len(s.listed()) == 0 })
}

func quoteJSON(t *testing.T, text string) []byte {
	t.Helper()
	quoted, err := json.Marshal(text)
	require.NoError(t, err)
	return quoted
}

func TestTimersThatAreBeingSent(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.leaving("reminders", "a", "2100-01-01", 1)
	const late = "It is too late. The message is being sent, or has already arrived.\n"
	assert.Equal(t, ran{1, late, ""}, s.do("cancel", "reminders", "a", "--yes"))
	assert.Equal(t, ran{1, late, ""}, s.do("move", "reminders", "a", "--delay", "1h"))
	r := s.do("cancel", "reminders", "a", "--yes", "--output", "json")
	assert.Equal(t, 1, r.code)
	assert.JSONEq(t, `{"verdict": "too late"}`, r.out)

	s.leaving("reminders", "a", never, 2)
	assert.Equal(t, ran{1, late, ""}, s.do("cancel", "reminders", "a", "--yes"), "the other one is still on its way")
}

func TestTimersOfADatabaseThatDoesNotAnswer(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0") // connections wait to be accepted
	require.NoError(t, err)
	t.Cleanup(func() { _ = silent.Close() })
	for _, address := range []string{"127.0.0.1:1", silent.Addr().String()} {
		for _, arguments := range [][]string{{"list", "a"}, {"cancel", "a", "b", "--yes"}, {"move", "a", "b", "--delay", "1s"}} {
			url := "postgres://user:hidden@" + address + "/shop?sslmode=disable"
			r := command(t, append([]string{"--timeout", "1s", "--database", url, "timers"}, arguments...)...)
			assert.Equal(t, 3, r.code, arguments)
			assert.True(t, strings.HasPrefix(r.err, "ladder: the database cannot be reached: "), r.err)
			assert.NotContains(t, r.out+r.err, "hidden")
		}
	}

	s := newTimerFixture(t)
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(context.Background())) }()
	s.schedule(tx, "a", time.Hour, "")
	s.schedule(s.pool, "b", time.Hour, "")
	_, err = s.timers.Cancel(t.Context(), tx, "reminders", "b")
	require.NoError(t, err)
	r := s.do("cancel", "reminders", "b", "--yes", "--timeout", "1s")
	assert.Equal(t, ran{3, "", "ladder: the database cannot be reached: it has not answered within 1s (--timeout): nothing has changed\n"}, r)
}

func TestTimersAreConfigured(t *testing.T) { // no t.Parallel: it sets the environment and the working directory
	s := newTimerFixture(t)
	s.schedule(s.pool, "a", time.Hour, "")
	t.Chdir(t.TempDir())
	r := command(t, "timers", "list", "reminders")
	assert.Equal(t, 2, r.code)
	assert.Contains(t, r.err, "set LADDER_DATABASE, or --database,")
	for _, schema := range []string{"nowhere", "a b"} {
		r = command(t, "--database", s.url, "--schema", schema, "timers", "list", "reminders")
		assert.Equal(t, 2, r.code, r.err)
		assert.Contains(t, strings.ToLower(r.err), "schema")
	}

	config, err := json.Marshal(map[string]string{"database": s.url, "schema": s.schema})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile("ladder.json", config, 0o600))
	assert.Contains(t, command(t, "timers", "list", "reminders").out, "\na ")
	require.NoError(t, os.Remove("ladder.json"))
	t.Setenv("LADDER_DATABASE", s.url)
	t.Setenv("LADDER_SCHEMA", s.schema)
	assert.Contains(t, command(t, "timers", "list", "reminders").out, "\na ")
}

func TestTimersTakeTheURLOfAPool(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "a", time.Hour, "")
	separator := "?"
	if strings.Contains(s.url, "?") {
		separator = "&"
	}
	s.url += separator + "pool_max_conns=20&pool_max_conn_lifetime=5m"
	r := s.do("list", "reminders")
	assert.Contains(t, r.out, "\na ", r.err)
}

func TestMoreThanOneTimer(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "a", time.Hour, "")
	s.schedule(s.pool, "b", time.Hour, "")
	assert.Contains(t, s.do("list", "reminders", "--most", "1").err, "There are more timers than this one.")
}

func TestTheHintToResendNamesADestination(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.leaving("billing", "a", never, 1)
	assert.Contains(t, s.do("list", "--unsendable").err, "`ladder timers resend billing`,")
	s.leaving("reminders", "a", never, 1)
	assert.Contains(t, s.do("list", "--unsendable").err, "`ladder timers resend billing` (likewise")
}

func TestANegativeOutcomeDoesNotHideAnErrorOfItsOutput(t *testing.T) {
	t.Parallel()
	outcome := timersOutcome{json: time.Date(10_000, 1, 1, 0, 0, 0, 0, time.UTC), failed: true}
	err := outcome.print(&ladderFlags{Output: "json"}, streams{out: new(strings.Builder)})
	require.NotErrorIs(t, err, errReported)
	assert.Equal(t, exitFailed, exitCode(err))
}

func TestJSONHasAllTimersAndSchedules(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.exec(`INSERT INTO ladder.timers SELECT 'reminders', 'trial:' || n, now() + interval '1 h', gen_random_uuid(), '', '{}', '' FROM generate_series(1, 101) n`)
	assert.Len(t, s.listed(), 101)
	assert.Len(t, s.listed("--until", "2h"), 101)
	assert.Len(t, s.listed("--most", "7"), 7)

	s.repeat("reminders", "daily")
	assert.Equal(t, exitOK, s.do("schedules", "-o", "json").code)
	s.exec(`INSERT INTO ladder.timers SELECT 'other-' || n, 'a', now(), gen_random_uuid(), '', '{}', '' FROM generate_series(1, $1::int) n`, maxDestinations)
	for _, line := range []string{"list -o json", "list -o csv", "schedules -o json"} {
		r := s.do(strings.Fields(line)...)
		assert.Equal(t, exitNegative, r.code, line)
		assert.Contains(t, r.err, "only the first 1000 destinations", line)
	}
	assert.Equal(t, exitOK, s.do("list").code, "a person reads the notice")
}
