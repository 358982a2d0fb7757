package timer_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/timer"
)

// tallied counts the timers with the prefix "a:", and returns Timers that change only those.
func (s *site) tallied(maxMarks int) *timer.Timers {
	s.Helper()
	_, tally, err := inside.Of(s.timers).Tally(s.Context(), s.timers, s.pool, "mail", "a:", maxMarks)
	require.NoError(s, err)
	return inside.Of(s.timers).WithTally(s.timers, tally)
}

var changesByPrefix = map[string]func(context.Context, *timer.Timers, timer.DB) (timer.Changes, error){
	"cancel": func(ctx context.Context, timers *timer.Timers, db timer.DB) (timer.Changes, error) {
		return timers.CancelAll(ctx, db, "mail", "a:")
	},
	"move": func(ctx context.Context, timers *timer.Timers, db timer.DB) (timer.Changes, error) {
		return timers.MoveAll(ctx, db, "mail", "a:", time.Hour)
	},
}

func TestATallyAllowsOnlyCountedTimers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for name, c := range map[string]struct {
		meanwhile func()
		changed   int // 0 for a refusal
	}{
		"nothing happens":           {func() {}, 4},
		"the first one is claimed":  {func() { s.claim(1) }, 3},
		"another prefix grows":      {func() { s.scheduleMany(keyed(time.Hour, "b:1")) }, 4},
		"one is added":              {func() { s.scheduleMany(keyed(time.Hour, "a:5")) }, 0},
		"an early one is replaced":  {func() { s.scheduleMany(keyed(time.Minute, "a:3")) }, 0},
		"a late one is replaced":    {func() { s.scheduleMany(keyed(time.Hour, "a:1")) }, 0},
		"one leaves, and one comes": {func() { s.cancel("mail", "a:3"); s.scheduleMany(keyed(time.Hour, "a:5")) }, 0},
		"a colleague moves them":    {func() { s.moveAll("a:", time.Hour) }, 0},
	} {
		for action, change := range changesByPrefix {
			s.run(`DELETE FROM ladder.timers; DELETE FROM ladder.outbox`)
			s.scheduleMany(append(keyed(0, "a:4"), append(keyed(time.Minute, "a:3"), keyed(time.Hour, "a:1", "a:2")...)...))
			timers := s.tallied(2)
			c.meanwhile()
			before := s.list("mail", timer.ListOptions{})
			changes, err := change(t.Context(), timers, s.pool)
			assert.Equal(t, c.changed, changes.Changed, "%s, %s", action, name)
			if c.changed > 0 {
				require.NoError(t, err, "%s, %s", action, name)
				continue
			}
			assert.True(t, inside.Of(timers).IsNotAsCounted(err), "%s, %s", action, name)
			assert.Equal(t, before, s.list("mail", timer.ListOptions{}), "%s, %s", action, name)
		}
	}
}

// A hookedDB calls a function before each statement.
type hookedDB struct {
	timer.DB
	before func(statement string)
}

func (h hookedDB) QueryRow(ctx context.Context, statement string, args ...any) pgx.Row {
	h.before(statement)
	return h.DB.QueryRow(ctx, statement, args...)
}

func TestATallyNoticesATimerThatComesAfterItsCheck(t *testing.T) {
	t.Parallel()
	for action, change := range changesByPrefix {
		s := newSite(t)
		s.scheduleMany(keyed(time.Hour, "a:1", "a:2"))
		s.unsendable("a:3", 5)
		db := hookedDB{s.openTx(), func(statement string) {
			if strings.Contains(statement, "RETURNING") {
				s.run(`DELETE FROM ladder.timers WHERE key IN (SELECT key FROM ladder.timers LIMIT 1 FOR UPDATE SKIP LOCKED)`) // as a relay would
				s.scheduleMany(keyed(time.Hour, "a:4"))
			}
		}}
		_, err := change(t.Context(), s.tallied(10), db)
		assert.True(t, inside.Of(s.timers).IsNotAsCounted(err), "%s: %v", action, err)
	}
}
