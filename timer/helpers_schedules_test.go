package timer_test

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// A clockSite is a site whose database has a clock that the test sets. Its schema comes before
// pg_catalog in the search path, and has its own now and clock_timestamp.
type clockSite struct{ *site }

// newClockSite returns a site whose clock stands still at a time. parameters are for pgx's URL.
func newClockSite(tb testing.TB, at string, parameters ...string) clockSite {
	tb.Helper()
	return withClock(newSite(tb), at, parameters...)
}

func withClock(s *site, at string, parameters ...string) clockSite {
	s.Helper()
	s.run(`CREATE TABLE ladder.clock AS SELECT now() AS at, now() AS since, 0 AS speed;
CREATE FUNCTION ladder.clock_timestamp() RETURNS timestamptz LANGUAGE sql VOLATILE
    AS 'SELECT at + (pg_catalog.clock_timestamp() - since) * speed FROM ladder.clock';
CREATE FUNCTION ladder.now() RETURNS timestamptz LANGUAGE sql STABLE
    AS 'SELECT at + (pg_catalog.now() - since) * speed FROM ladder.clock'`)
	database, err := url.Parse(s.pool.Config().ConnString())
	require.NoError(s, err)
	database.RawQuery = strings.Join(append(parameters, "search_path="+s.schema+",pg_catalog", "pool_max_conns=12", database.RawQuery), "&")
	shifted := *s
	shifted.pool, err = pgxpool.New(s.Context(), strings.TrimSuffix(database.String(), "&"))
	require.NoError(s, err)
	s.Cleanup(shifted.pool.Close)
	c := clockSite{&shifted}
	c.setClock(at)
	return c
}

func (s clockSite) setClock(at string) {
	s.Helper()
	s.run(`UPDATE ladder.clock SET at = '` + at + `'`)
}

// start runs a relay, and returns the mailbox that gets its messages.
func (s clockSite) start(config timer.RelayConfig) *mailbox {
	s.Helper()
	broker := brokertest.VHost(s)
	inbox := newMailbox(s, broker)
	s.relay(newPublisher(s, broker), config)
	return inbox
}

// pass sets the clock, and waits until the relay has sent all runs that are due then.
func (s clockSite) pass(at string) {
	s.Helper()
	s.setClock(at)
	require.Eventually(s, func() bool {
		return s.ask(s.pool, `EXISTS (SELECT FROM ladder.recurring WHERE next <= now() AND NOT paused)
			OR EXISTS (SELECT FROM ladder.outbox) OR EXISTS (SELECT FROM ladder.timers)`) == "false"
	}, testwait.Limit, 10*time.Millisecond)
}

// spans returns the body and span of each run that the relay has sent.
func (s clockSite) spans(inbox *mailbox) (spans []string) {
	s.Helper()
	last := s.schedule(timer.Timer{Destination: "mail"}).MessageID
	require.Eventually(s, func() bool {
		return slices.ContainsFunc(inbox.all(), func(a arrival) bool { return a.MessageId == last })
	}, testwait.Limit, 10*time.Millisecond)
	seen := map[string]bool{} // a jump of the clock makes the relay repeat a message
	for _, a := range inbox.all() {
		if from, until, ok := timer.Span(&a.Delivery); ok && !seen[a.MessageId] {
			seen[a.MessageId] = true
			spans = append(spans, fmt.Sprintf("%s %s to %s", a.Body, from.Format("01-02 15:04 MST"), until.Format("01-02 15:04")))
		}
	}
	return spans
}

func (s *site) repeat(r timer.Recurring) bool {
	s.Helper()
	r.Destination = cmp.Or(r.Destination, "mail")
	if r.Body == nil {
		r.Body = []byte(r.Key)
	}
	changed, err := s.timers.Repeat(s.Context(), s.pool, r)
	require.NoError(s, err)
	return changed
}

// do calls a method of Timers for a schedule of the destination "mail".
func (s *site) do(method func(context.Context, timer.DB, string, string) (bool, error), key string) bool {
	s.Helper()
	found, err := method(s.Context(), s.pool, "mail", key)
	require.NoError(s, err)
	return found
}

func (s *site) schedules(options timer.ListOptions) []timer.ScheduleEntry {
	s.Helper()
	entries, err := s.timers.Schedules(s.Context(), s.pool, "mail", options)
	require.NoError(s, err)
	return entries
}

func (s *site) next(key string) string {
	s.Helper()
	return s.schedules(timer.ListOptions{Prefix: key})[0].Next[0].Format("01-02 15:04 MST")
}

// sync returns the lists of the changed and the ended schedules.
func (s *site) sync(db timer.DB, prefix string, schedules []timer.Recurring) string {
	s.Helper()
	synced, err := s.timers.SyncSchedules(testwait.Context(s), db, prefix, schedules)
	require.NoError(s, err)
	return fmt.Sprint(synced.Changed, synced.Ended)
}

func (s *site) change(key string, crons ...string) {
	s.Helper()
	for _, cron := range crons {
		s.repeat(timer.Recurring{Key: key, Cron: cron})
	}
}
