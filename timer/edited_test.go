package timer_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// These tests store rows by SQL that the package would refuse.

// Each of these times overflows something: a time.Duration, a bigint of microseconds, or JSON.
var (
	ancientTimes = []string{"-infinity", "4714-11-24Z BC", "1600-01-01Z"}
	farTimes     = []string{"2400-01-01Z", "10000-01-01Z", "294276-12-31 23:59:59Z", "infinity"}
	oddTimes     = slices.Concat(ancientTimes, farTimes)
)

var invalidDestinations = []string{"", "order.*", "#", "exchange.#.", "exchange.#.amq.topic~a.*", strings.Repeat("long", 100)}

// sessions has the parameters of pgx's URL that change how times reach the program. Until 1972,
// Monrovia's offset had seconds.
var sessions = map[string][]string{
	"binary": {"timezone=UTC"},
	"text":   {"timezone=Africa/Monrovia", "default_query_exec_mode=exec"},
}

// These are the rows for insert. Each body is the table's name.
const (
	timerRow    = `INSERT INTO ladder.timers VALUES ('%[3]s', '%[1]s', '%[2]s', gen_random_uuid(), '', '{}', 'timers')`
	outboxRow   = `INSERT INTO ladder.outbox VALUES ('%[3]s', '%[1]s', '%[2]s', gen_random_uuid(), '', '{}', 'outbox', now())`
	retryRow    = `INSERT INTO ladder.outbox VALUES ('%[3]s', '%[1]s', now(), gen_random_uuid(), '', '{}', 'outbox', '%[2]s')`
	scheduleRow = `INSERT INTO ladder.recurring VALUES ('%[3]s', '%[1]s', '@daily', 'Europe/Berlin', '0', false, '%[2]s', '', '{}', 'recurring')`
)

func (s *site) insert(row, destination, key, at string) {
	s.Helper()
	s.run(fmt.Sprintf(row, key, at, destination))
}

func TestRowsEditedByHandHoldUpNoOthers(t *testing.T) {
	t.Parallel()
	t.Run("headers", func(t *testing.T) {
		t.Parallel()
		s := newClockSite(t, "2021-06-01T07:00Z")
		for _, key := range []string{"headers", "healthy", "never", "past"} {
			s.repeat(timer.Recurring{Key: key, Cron: "0 8 * * *"})
		}
		s.run(`UPDATE ladder.recurring SET headers = '{"n": 1}' WHERE key = 'headers';
		UPDATE ladder.recurring SET next = 'infinity' WHERE key = 'never'; UPDATE ladder.recurring SET next = '-infinity' WHERE key = 'past'`)
		s.setClock("2021-06-01T08:00Z")
		require.Equal(t, "healthy", string(s.start(timer.RelayConfig{}).wait(t, 1)[0].Body))
		unsendable := func() []timer.Entry { return s.list("mail", timer.ListOptions{Unsendable: true}) }
		require.Eventually(t, func() bool { return len(unsendable()) == 1 }, testwait.Limit, 10*time.Millisecond)
		require.Contains(t, unsendable()[0].Error, "headers")
		require.Len(t, s.schedules(timer.ListOptions{}), 4)
		require.Equal(t, "past", s.schedules(timer.ListOptions{Stopped: true})[0].Key)
		require.Greater(t, s.measured().lastOverdue(), time.Hour)
	})

	// Each time has a site of its own, because the relay's statements see only the earliest.
	for i, at := range oddTimes {
		t.Run(at, func(t *testing.T) {
			t.Parallel()
			s := newClockSite(t, "2021-06-01T08:00Z", sessions[[]string{"text", "binary"}[i%2]]...)
			for key, row := range map[string]string{"timer": timerRow, "outbox": outboxRow, "retry": retryRow, "schedule": scheduleRow} {
				s.insert(row, "mail", key, at)
			}
			s.insert(scheduleRow, "mail", "span", "2021-06-01T07:00Z")
			s.run(`UPDATE ladder.recurring SET span_for = next, span_from = '` + at + `' WHERE key = 'span'`)
			s.requireListsWork()
			inbox := s.requireHealthyRowsAreSent()
			s.requireListsWork()
			if slices.Contains(ancientTimes, at) {
				inbox.waitForBodies(t, "timers", "outbox")
			} else {
				require.Equal(t, 3, s.count("timers")+s.count(`outbox WHERE key = 'outbox'`)+s.count(`recurring WHERE next = '`+at+`'`), "nothing is early")
			}
		})
	}

	t.Run("destinations", func(t *testing.T) {
		t.Parallel()
		s := newClockSite(t, "2021-06-01T08:00Z")
		for _, destination := range invalidDestinations {
			for key, row := range map[string]string{"timer": timerRow, "outbox": outboxRow, "schedule": scheduleRow} {
				s.insert(row, destination, key, "2021-06-01T07:00Z")
			}
		}
		s.requireListsWork()
		_, invalid, err := inside.Of(s.timers).Destinations(t.Context(), s.timers, s.pool)
		require.NoError(t, err)
		require.ElementsMatch(t, invalidDestinations, invalid)
		s.requireHealthyRowsAreSent()
		want := 3 * len(invalidDestinations)
		require.Eventually(t, func() bool { return s.count(`outbox WHERE retry_at = '-infinity'`) == want }, testwait.Limit, 10*time.Millisecond)
		s.requireListsWork()
	})
}

// requireHealthyRowsAreSent starts a relay, and waits for a message from each of its four loops.
// The punctual rows come last, because they would hide a far time from the relay.
func (s clockSite) requireHealthyRowsAreSent() *mailbox {
	s.Helper()
	s.run(`INSERT INTO ladder.timers VALUES ('mail', 'overdue', now() - interval '1 h', gen_random_uuid(), '', '{}', 'overdue');
		INSERT INTO ladder.outbox VALUES ('mail', 'retried', now(), gen_random_uuid(), '', '{}', 'retried', now())`)
	logged := make(brokertest.Log, 1000)
	inbox := s.start(timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	inbox.waitForBodies(s, "overdue", "retried")

	s.run(`INSERT INTO ladder.timers VALUES ('mail', 'punctual', now(), gen_random_uuid(), '', '{}', 'punctual');
		INSERT INTO ladder.recurring VALUES ('mail', 'healthy', '@daily', 'UTC', '0', false, now(), '', '{}', 'run')`)
	inbox.waitForBodies(s, "punctual", "run")
	for len(logged) > 0 {
		require.NotContains(s, <-logged, "relay: failed")
	}
	return inbox
}

func (m *mailbox) waitForBodies(tb testing.TB, bodies ...string) {
	tb.Helper()
	for _, body := range bodies {
		hasBody := func(a arrival) bool { return string(a.Body) == body }
		require.Eventually(tb, func() bool { return slices.ContainsFunc(m.all(), hasBody) }, testwait.Limit, 5*time.Millisecond, body)
	}
}

// requireListsWork reads each list, and encodes it as the command does.
func (s *site) requireListsWork() {
	s.Helper()
	ctx := s.Context()
	destinations, err := s.timers.Destinations(ctx, s.pool)
	require.NoError(s, err)
	for _, destination := range destinations {
		requireJSON(s.timers.List(ctx, s.pool, destination, timer.ListOptions{}))(s)
		requireJSON(s.timers.Schedules(ctx, s.pool, destination, timer.ListOptions{}))(s)
	}
	requireJSON(s.timers.Status(ctx, s.pool))(s)
	requireJSON(s.timers.Forecast(ctx, s.pool, timer.Filter{}))(s)
	requireJSON(s.timers.CountDue(ctx, s.pool, timer.Filter{}, time.Now()))(s)
	requireJSON(s.allDue(timer.Filter{}, 1), nil)(s)
}

func requireJSON[T any](result T, err error) func(testing.TB) {
	return func(tb testing.TB) {
		tb.Helper()
		require.NoError(tb, err)
		_, err = json.Marshal(result)
		require.NoError(tb, err)
	}
}

// allDue reads all pages of ListDue.
func (s *site) allDue(filter timer.Filter, limit int) (all []timer.DueEntry) {
	s.Helper()
	options := timer.DueOptions{Limit: limit}
	for {
		page, err := s.timers.ListDue(s.Context(), s.pool, filter, options)
		require.NoError(s, err)
		if len(page) == 0 {
			return all
		}
		all = append(all, page...)
		require.Less(s, len(all), 1000, "the list does not end")
		options.After = page[len(page)-1]
	}
}

func TestListsShowEachOddTimeOnce(t *testing.T) {
	t.Parallel()
	for name, parameters := range sessions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newClockSite(t, "2021-06-01T08:00Z", parameters...)
			var want []string
			for i, at := range oddTimes {
				for j, row := range []string{timerRow, outboxRow, timerRow} {
					key := fmt.Sprint(len(oddTimes)-i, ":", j) // the keys have another order than the times
					s.insert(row, "mail", key, at)
					want = append(want, key)
				}
			}
			for _, limit := range []int{1, 2, 100} {
				var keys []string
				for _, e := range s.allDue(timer.Filter{}, limit) {
					keys = append(keys, e.Key)
				}
				require.Equal(t, want, keys, "pages of %d", limit)
			}

			years := map[int]int{}
			for _, e := range s.list("mail", timer.ListOptions{}) {
				years[e.Due.UTC().Year()]++
				atListedTime := timer.Filter{Prefix: e.Key, Since: e.Due, Until: e.Due.Add(time.Microsecond)}
				require.Len(t, s.allDue(atListedTime, 100), 1, e.Key)
			}
			require.Equal(t, map[int]int{1: 6, 1600: 3, 2400: 3, 9999: 9}, years)
		})
	}
}

func TestListDueSkipsNoTimerWithAnOddTimeIfItsCursorIsGone(t *testing.T) {
	t.Parallel()
	for _, at := range oddTimes {
		s := newSite(t)
		s.insert(timerRow, "mail", "first", at)
		s.insert(timerRow, "mail", "second", at)
		first := s.allDue(timer.Filter{}, 1)[0]
		s.cancel("mail", first.Key)
		page, err := s.timers.ListDue(t.Context(), s.pool, timer.Filter{}, timer.DueOptions{After: first})
		require.NoError(t, err)
		require.Len(t, page, 1, at)
	}
}

func TestOddTimesEndNoLeaseOfOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, at := range oddTimes {
		s.insert(outboxRow, "mail", at, at)
	}
	var rows []timer.Scheduled
	for _, e := range s.list("mail", timer.ListOptions{}) {
		rows = append(rows, timer.Scheduled{Key: e.Key, MessageID: e.MessageID})
	}
	timer.RenewLeases(t.Context(), s.timers, s.pool, rows)
	require.Equal(t, len(oddTimes), s.count(`outbox WHERE retry_at > now() + interval '20 s'`))
}

// The ids of timers without a delay make a claim look for their group.
func TestGroupedTimersWithAncientTimesAreSent(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T08:00Z", "timezone=America/Los_Angeles")
	for _, at := range ancientTimes {
		s.schedule(timer.Timer{Destination: "mail", Key: at, Body: []byte(at)})
	}
	s.run(`UPDATE ladder.timers SET due = key::timestamptz`)
	s.start(timer.RelayConfig{}).waitForBodies(t, ancientTimes...)
}

func TestARunFromAnAncientTimeHasASpan(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T08:00Z", sessions["text"]...)
	s.insert(scheduleRow, "mail", "ancient", "4714-11-24Z BC")
	run := s.start(timer.RelayConfig{}).wait(t, 1)[0]
	from, until, ok := timer.Span(&run.Delivery)
	require.True(t, ok)
	require.Equal(t, 1, from.Year())
	require.Equal(t, "2021-06-02T00:00:00+02:00", until.Format(time.RFC3339))
}

func TestResendTakesATimerThatWasDueAtMinusInfinity(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.unsendable("ancient", 1)
	s.run(`UPDATE ladder.outbox SET due = '-infinity'`)
	_, err := s.timers.Resend(t.Context(), s.pool, "mail", "")
	require.NoError(t, err)
	require.Empty(t, s.list("mail", timer.ListOptions{Unsendable: true}))
}

func TestASuspendedTimerHoldsUpNoChangeOfOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.insert(timerRow, "mail", "ann:suspended", "infinity")

	both := keyed(time.Hour, "ann:suspended", "ann:new")
	both[0].IfAbsent = true
	stored := s.scheduleMany(both)
	require.True(t, stored[0].Kept)
	require.Equal(t, 9999, stored[0].Due.Year())

	require.Equal(t, timer.Changes{Changed: 1}, s.moveAll("ann:", time.Hour))
	require.Equal(t, 1, s.count(`timers WHERE due = 'infinity'`))
	require.WithinDuration(t, stored[1].Due.Add(time.Hour), s.list("mail", timer.ListOptions{})[0].Due, 0)

	verdict, err := s.timers.Move(t.Context(), s.pool, "mail", "ann:suspended", time.Now())
	require.NoError(t, err)
	require.Equal(t, timer.Moved, verdict)
}
