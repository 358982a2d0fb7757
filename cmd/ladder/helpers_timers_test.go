package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

// A timerFixture is a schema that only one test uses.
type timerFixture struct {
	*testing.T
	timers *timer.Timers
	pool   *pgxpool.Pool
	url    string
	schema string
}

func newTimerFixture(t *testing.T) *timerFixture {
	t.Helper()
	s := &timerFixture{T: t, url: postgrestest.URL(t), schema: "test_" + strings.ToLower(rand.Text()[:10])}
	var err error
	s.pool, err = pgxpool.New(t.Context(), s.url)
	require.NoError(t, err)
	t.Cleanup(s.pool.Close)
	s.timers, err = timer.New(timer.Config{Schema: s.schema})
	require.NoError(t, err)
	require.NoError(t, s.timers.Migrate(t.Context(), s.pool))
	t.Cleanup(func() {
		_, err := s.pool.Exec(context.Background(), "DROP SCHEMA "+s.schema+" CASCADE")
		require.NoError(t, err)
	})
	return s
}

func (s *timerFixture) schedule(db timer.DB, key string, delay time.Duration, body string) timer.Scheduled {
	s.Helper()
	scheduled, err := s.timers.Schedule(s.Context(), db, timer.Timer{Destination: "reminders", Key: key, Delay: delay, Body: []byte(body)})
	require.NoError(s, err)
	return scheduled
}

// do runs ladder timers.
func (s *timerFixture) do(arguments ...string) ran {
	s.Helper()
	return command(s.T, s.line(arguments...)...)
}

// line returns a command line without a broker, even if the environment names one.
func (s *timerFixture) line(arguments ...string) []string {
	return append([]string{"--url=", "--database", s.url, "--schema", s.schema, patient, "timers"}, arguments...)
}

// answering runs ladder timers on a terminal.
func (s *timerFixture) answering(answer string, arguments ...string) ran {
	s.Helper()
	return answering(s.T, func() string { return answer }, s.line(arguments...)...)
}

// feed runs ladder timers schedule with an input.
func (s *timerFixture) feed(input string, arguments ...string) ran {
	s.Helper()
	return commandWith(s.T, input, s.line(append([]string{"schedule", "reminders"}, arguments...)...)...)
}

// exec runs a statement that names the schema "ladder".
func (s *timerFixture) exec(statement string, args ...any) {
	s.Helper()
	_, err := s.pool.Exec(s.Context(), strings.ReplaceAll(statement, "ladder.", s.schema+"."), args...)
	require.NoError(s, err)
}

// never is the time of the next attempt for an unsendable timer.
const never = "-infinity"

// leaving adds a timer that a relay has claimed.
func (s *timerFixture) leaving(destination, key, retryAt string, attempts int) {
	s.Helper()
	s.exec(`INSERT INTO ladder.outbox VALUES ($1, $2, now(), gen_random_uuid(), '', '{}', '', $3::text::timestamptz, $4, 'too large')`, destination, key, retryAt, attempts)
}

// listed returns the timers that the command lists.
func (s *timerFixture) listed(arguments ...string) []timer.Entry {
	s.Helper()
	r := s.do(append([]string{"list", "reminders", "--output", "json"}, arguments...)...)
	require.Equal(s, 0, r.code, r.err)
	var entries []timer.Entry
	require.NoError(s, json.Unmarshal([]byte(r.out), &entries))
	return entries
}

func (s *timerFixture) repeat(destination, key string) {
	s.Helper()
	_, err := s.timers.Repeat(s.Context(), s.pool, timer.Recurring{Destination: destination, Key: key, Cron: "30 8 1 1 *", Zone: "Asia/Kathmandu", SkipLate: time.Hour})
	require.NoError(s, err)
}
