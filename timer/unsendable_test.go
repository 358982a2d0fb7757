package timer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/timer"
)

// unsendable stores a timer that a relay has given up on.
func (s *site) unsendable(key string, attempts int) timer.Scheduled {
	s.Helper()
	scheduled := s.schedule(timer.Timer{Destination: "mail", Key: key})
	s.claim(1)
	_, err := s.pool.Exec(s.Context(), `UPDATE `+s.schema+`.outbox SET retry_at = '-infinity', error = 'too large', attempts = $2 WHERE key = $1`, key, attempts)
	require.NoError(s, err)
	return scheduled
}

func TestListShowsUnsendableTimers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.unsendable("c", 1)
	s.unsendable("d", 2)
	s.schedule(keyed(0, "b")[0])
	s.claim(1)
	s.schedule(keyed(0, "a")[0])
	all := s.list("mail", timer.ListOptions{})
	for i, entry := range all {
		require.Equal(t, i >= 2, entry.Unsendable, entry.Key)
	}
	require.Equal(t, all[2:3], s.list("mail", timer.ListOptions{Unsendable: true, Limit: 1}))
	require.Equal(t, all[3:], s.list("mail", timer.ListOptions{Unsendable: true, Contains: "D"}))
}

func TestUnsendableTimersAreCancelledButNotMoved(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for key, attempts := range map[string]int{"a": 1, "b": 2, "k1": 1, "k2": 1, "k3": 2} {
		s.unsendable(key, attempts)
	}
	verdict, err := s.timers.Move(t.Context(), s.pool, "mail", "a", time.Now())
	require.NoError(t, err)
	require.Equal(t, timer.TooLate, verdict)
	require.Equal(t, timer.Changes{TooLate: 3}, s.moveAll("k", time.Hour))
	require.Equal(t, timer.Changes{Changed: 2, TooLate: 1}, s.cancelAll("k"))
	require.Equal(t, timer.Cancelled, s.cancel("mail", "a"))
	require.Equal(t, timer.TooLate, s.cancel("mail", "b"))
	require.Zero(t, s.count("outbox"))
}

func TestUnsendableTimersAreReplaced(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for key, attempts := range map[string]int{"a": 1, "b": 2, "c": 1, "d": 2, "other": 1} {
		s.unsendable(key, attempts)
	}
	s.schedule(keyed(0, "leaving")[0])
	s.claim(1)
	timers := keyed(time.Hour, "a", "b", "c", "d", "leaving")
	all := append([]timer.Scheduled{s.schedule(timers[0]), s.schedule(timers[1])}, s.scheduleMany(timers[2:])...)
	for i, want := range []bool{true, false, true, false, false} {
		require.Equal(t, want, all[i].Replaced, all[i].Key)
	}
	require.Equal(t, []int{5, 2}, []int{s.count("timers"), s.count("outbox")})
}

// Until a relay takes a resent timer, it can be cancelled and corrected.
func TestResentTimersRestUntilTheyAreClaimed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for key, attempts := range map[string]int{"a1": 1, "a2": 2, "b": 1, "c": 1, "d": 1} {
		s.unsendable(key, attempts)
	}
	tx := s.openTx()
	_, err := s.timers.Resend(t.Context(), tx, "mail", "")
	require.NoError(t, err)
	var changes timer.Changes
	s.blockedBy(tx, func() (err error) { changes, err = s.timers.CancelAll(t.Context(), s.pool, "mail", "a"); return err })()
	require.Equal(t, timer.Changes{Changed: 1, TooLate: 1}, changes)
	require.Equal(t, timer.Cancelled, s.cancel("mail", "b"))
	require.True(t, s.schedule(keyed(0, "c")[0]).Replaced)
	require.True(t, s.scheduleMany(keyed(0, "d"))[0].Replaced)
	require.Equal(t, 1, s.count("outbox"))
}

func TestEndRepeatDeletesUnsendableRuns(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, key := range []string{"ann", "ann@home"} {
		s.repeat(timer.Recurring{Key: key, Cron: "@yearly"})
		s.do(s.timers.RunNow, key)
	}
	s.claim(2)
	s.run(`UPDATE ladder.outbox SET retry_at = '-infinity'`)
	s.unsendable("ann@2021-06-01T08:00:00Z", 1) // a timer
	require.True(t, s.do(s.timers.EndRepeat, "ann"))
	left := s.list("mail", timer.ListOptions{})
	require.Len(t, left, 2)
	require.Equal(t, "ann@2021-06-01T08:00:00Z", left[0].Key)
	require.Contains(t, left[1].Key, "ann@home@")
}

func TestResendKeepsTheMessageID(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.unsendable("a", 1)
	scheduled := s.unsendable("k1", 1)
	s.schedule(keyed(0, "k2")[0])
	s.claim(1)
	_, err := s.pool.Exec(t.Context(), `UPDATE `+s.schema+`.outbox SET retry_at = now() + interval '30 min', attempts = 20 WHERE key = 'k2'`)
	require.NoError(t, err)
	n, err := s.timers.Resend(t.Context(), s.pool, "mail", "k")
	require.NoError(t, err)
	require.Equal(t, 1, n)
	require.Equal(t, timer.Cancelled, s.cancel("mail", "a"), "it is still unsendable")
	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	s.relay(newPublisher(t, url), timer.RelayConfig{})
	require.Equal(t, scheduled.MessageID, inbox.wait(t, 1)[0].MessageId)
}
