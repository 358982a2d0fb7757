package timer_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

// TestMemoryMatchesPostgreSQL makes the same random calls on both stores. The broker refuses every
// message, so due timers become unsendable.
func TestMemoryMatchesPostgreSQL(t *testing.T) {
	t.Parallel()
	const seed, calls = 1, 2000
	s, start := newSite(t), time.Now().Truncate(time.Second)
	want := (&caller{timers: s.timers, db: s.pool, start: start, refuse: func() {
		_, err := s.pool.Exec(t.Context(), strings.ReplaceAll(`
UPDATE schema.outbox SET attempts = attempts + 1, retry_at = '-infinity' WHERE isfinite(retry_at);
WITH gone AS (DELETE FROM schema.timers WHERE due <= now() RETURNING *)
INSERT INTO schema.outbox SELECT gone.*, '-infinity', 1, 'refused' FROM gone`, "schema", s.schema))
		require.NoError(t, err)
	}}).run(t.Context(), seed, calls)

	laddertest.Run(t, newLadder(t), func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		time.Sleep(time.Until(start))
		timers := timertest.NewWith(t, b, timer.Config{}, ladder.PublisherConfig{MaxMessageBytes: 1})
		got := (&caller{timers: timers, start: start, refuse: func() { b.Advance(0) }}).run(t.Context(), seed, calls)
		for i := range want {
			require.Equal(t, want[i], got[i], "call %d, after:\n%s", i, strings.Join(want[max(i-20, 0):i], "\n"))
		}
	})
}

// A caller makes random calls and describes their results. Due times are whole hours from start,
// and no schedule has an instant in the next 29 minutes, so the duration of the test does not show.
type caller struct {
	*rand.Rand
	timers *timer.Timers
	db     timer.DB
	start  time.Time
	refuse func()
	ids    map[string]int // numbers the MessageIDs

	lastIDs map[string]string // of the first timer of the last batch with each key
}

func (c *caller) run(ctx context.Context, seed uint64, calls int) []string {
	c.Rand, c.ids = rand.New(rand.NewPCG(seed, 0)), map[string]int{}
	c.lastIDs = map[string]string{}
	results := make([]string, calls)
	for i := range results {
		destination, key := oneOf(c, "mail", "mail", "mail", "mail.x"), c.key()
		call := oneOf(c, c.changeTimers, c.changeTimers, c.changeSchedules, c.read) //nolint:gocritic // twice as often
		results[i] = fmt.Sprintf("%s %q: %v", destination, key, call(ctx, destination, key))
		results[i] = withoutIDs(results[i])
		time.Sleep(time.Microsecond) // the virtual clock moves between two calls too
	}
	return results
}

var olderKeySuffix = regexp.MustCompile(`@[0-9a-f-]{36}`)

// withoutIDs hides the random part of the keys that undelayed messages get from newer timers.
func withoutIDs(text string) string { return olderKeySuffix.ReplaceAllString(text, "@id") }

func oneOf[T any](c *caller, values ...T) T { return values[c.IntN(len(values))] }

func (c *caller) key() string {
	const kelvin = "\u212a" // a K beyond ASCII
	return oneOf(c, "a", "a:1", "a:2", "a:Ä", "aK", "a"+kelvin, "B%", "ä")
}

// prefix returns a prefix for a change. Most keys lack a separator at their end, and are refused.
func (c *caller) prefix(key string) string { return oneOf(c, "a:", "a:", "a:", "B%", "a", key) }

func (c *caller) hours() time.Duration {
	return oneOf[time.Duration](c, -2, -1, 0, 0, 1, 2, 5000) * time.Hour
}

func (c *caller) due(at time.Time) time.Duration { return at.Sub(c.start).Round(time.Hour) }

func (c *caller) timer(destination, key string) timer.Timer {
	t := timer.Timer{Destination: destination, Key: key, Delay: c.hours(), IfAbsent: c.IntN(3) == 0, Body: []byte("body")}
	if c.IntN(2) == 0 {
		t.Delay, t.At = 0, c.start.Add(t.Delay)
	}
	if c.IntN(3) == 0 {
		t.Deadline = c.start.Add(c.hours())
	}
	return t
}

func (c *caller) scheduled(all ...timer.Scheduled) (described []any) {
	for _, s := range all {
		_, known := c.ids[s.MessageID]
		if !known {
			c.ids[s.MessageID] = len(c.ids)
		}
		described = append(described, s.Key, known, c.due(s.Due), s.Replaced, s.Kept)
	}
	return described
}

func (c *caller) changeTimers(ctx context.Context, destination, key string) []any {
	switch call := oneOf(c, "Schedule", "Schedule", "ScheduleMany", "Cancel", "Move", "CancelAll", "MoveAll", "Resend", "refuse"); call {
	case "Schedule":
		s, err := c.timers.Schedule(ctx, c.db, c.timer(destination, key))
		return []any{call, c.scheduled(s), err}
	case "ScheduleMany":
		all, err := c.timers.ScheduleMany(ctx, c.db, []timer.Timer{c.timer(destination, key), c.timer(destination, c.key()), c.timer("mail", c.key())})
		if err == nil {
			c.lastIDs[key] = all[0].MessageID
		}
		return []any{call, c.scheduled(all...), err}
	case "Cancel":
		if id := c.lastIDs[key]; id != "" && c.IntN(3) == 0 {
			key += "@" + id
		}
		verdict, err := c.timers.Cancel(ctx, c.db, destination, key)
		return []any{call, verdict, err}
	case "Move":
		verdict, err := c.timers.Move(ctx, c.db, destination, key, c.start.Add(c.hours()))
		return []any{call, verdict, err}
	case "CancelAll":
		changes, err := c.timers.CancelAll(ctx, c.db, destination, c.prefix(key))
		return []any{call, changes, err}
	case "MoveAll":
		changes, err := c.timers.MoveAll(ctx, c.db, destination, c.prefix(key), c.hours())
		return []any{call, changes, err != nil, errors.Is(err, ladder.ErrInvalidMessage)} // the text can have the exact delay
	case "Resend":
		n, err := c.timers.Resend(ctx, c.db, destination, oneOf(c, key, ""))
		return []any{call, n, err}
	default:
		c.refuse()
		return []any{call}
	}
}

func (c *caller) recurring(destination, key string) timer.Recurring {
	r := timer.Recurring{Destination: destination, Key: key, Cron: "%d 8 * * *", Body: []byte("body")}
	oneOf(c, func() {}, func() {},
		func() { r.Cron = "%d * * * MON" }, func() { r.Zone = "America/New_York" }, func() { r.SkipLate = time.Minute },
		func() { r.Headers = map[string]string{} }, func() { r.Headers = map[string]string{"a": "b"} },
		func() { r.ContentType = "text/plain" }, func() { r.Body = []byte("other") })()
	r.Cron = fmt.Sprintf(r.Cron, (c.start.UTC().Minute()+30)%60)
	return r
}

func (c *caller) changeSchedules(ctx context.Context, destination, key string) []any {
	var result bool
	var err error
	call := oneOf(c, "Repeat", "Repeat", "Repeat", "SyncSchedules", "EndRepeat", "PauseRepeat", "ResumeRepeat", "RunNow")
	switch call {
	case "Repeat":
		result, err = c.timers.Repeat(ctx, c.db, c.recurring(destination, key))
	case "SyncSchedules":
		list := []timer.Recurring{c.recurring(destination, key), c.recurring("mail", "a:1"), c.recurring("mail.x", c.key())}
		synced, err := c.timers.SyncSchedules(ctx, c.db, c.prefix(key), list[:c.IntN(4)])
		return []any{call, synced, synced.Changed == nil, synced.Ended == nil, err}
	case "EndRepeat":
		result, err = c.timers.EndRepeat(ctx, c.db, destination, key)
	case "PauseRepeat":
		result, err = c.timers.PauseRepeat(ctx, c.db, destination, key)
	case "ResumeRepeat":
		result, err = c.timers.ResumeRepeat(ctx, c.db, destination, key)
	default:
		result, err = c.timers.RunNow(ctx, c.db, destination, key)
		changes, cancelErr := c.timers.CancelAll(ctx, c.db, destination, key+"@") // its key has the second
		return []any{call, result, err, changes, cancelErr}
	}
	return []any{call, result, err}
}

func (c *caller) read(ctx context.Context, destination, key string) []any {
	options := timer.ListOptions{
		Prefix: oneOf(c, "", "", "a", key), After: oneOf(c, "", "", c.key()), Contains: oneOf(c, "", "", "", "k", "\u212a", "Ä", "b%"), Limit: c.IntN(4),
	}
	switch call := oneOf(c, "List", "List", "Schedules", "Count", "Status", "Destinations", "Due"); call {
	case "Due":
		return c.readDue(ctx, timer.Filter{Destination: oneOf(c, "", destination), Prefix: options.Prefix, Contains: options.Contains})
	case "List":
		options.Unsendable = c.IntN(4) == 0
		entries, err := c.timers.List(ctx, c.db, destination, options)
		var keys, rest []string
		for _, e := range entries {
			keys = append(keys, e.Key)
			if options.Limit > 0 && olderKeySuffix.MatchString(e.Key) {
				continue // random ids decide which of a key's older messages fit on the page
			}
			rest = append(rest, fmt.Sprint(c.ids[e.MessageID], c.due(e.Due), e.Deadline, e.Attempts, e.Error != "", e.Unsendable))
		}
		slices.Sort(rest) // timers with the same key have no order
		return []any{call, options, entries == nil, keys, rest, err}
	case "Schedules":
		options.Stopped = c.IntN(4) == 0
		entries, err := c.timers.Schedules(ctx, c.db, destination, options)
		return []any{call, options, entries == nil, entries, err}
	case "Status":
		status, err := c.timers.Status(ctx, c.db)
		status.Overdue = status.Overdue.Round(time.Hour)
		return []any{call, status, err}
	case "Count":
		n, err := c.timers.Count(ctx, c.db, destination, options.Prefix)
		return []any{call, options.Prefix, n, err}
	default:
		destinations, err := c.timers.Destinations(ctx, c.db)
		return []any{call, destinations, err}
	}
}

// readDue reads by due time. Its limits are 20 minutes after a whole hour from start, when nothing
// is due.
func (c *caller) readDue(ctx context.Context, filter timer.Filter) []any {
	at := func(hours time.Duration) time.Time { return c.start.Add(hours*time.Hour + 20*time.Minute) }
	filter.Since, filter.Until = oneOf(c, time.Time{}, at(-1), at(0)), oneOf(c, time.Time{}, at(1), at(200))
	forecast, forecastErr := c.timers.Forecast(ctx, c.db, filter, at(0), at(24))
	filter.Unsendable = c.IntN(4) == 0
	counts, countErr := c.timers.CountDue(ctx, c.db, filter, at(0), at(24))
	var listed []string
	for options := (timer.DueOptions{Limit: 3, BodyBytes: c.IntN(6)}); ; {
		entries, err := c.timers.ListDue(ctx, c.db, filter, options)
		if len(entries) == 0 {
			slices.Sort(listed) // the order within an hour depends on the clock
			return []any{"Due", listed, entries == nil, err, counts, countErr, forecast, forecastErr}
		}
		for _, e := range entries {
			listed, options.After = append(listed, fmt.Sprint(e.Destination, withoutIDs(e.Key), c.due(e.Due), e.Deadline, e.Unsendable, string(e.Body), e.Size, e.Headers)), e
		}
	}
}
