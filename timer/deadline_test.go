package timer_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

func TestMessageHasTheDeadlineAndTheKeyOfItsTimer(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	deadline := time.Now().Add(time.Hour).Truncate(time.Millisecond)
	forged := map[string]string{"ladder-deadline": "2001-01-01T00:00:00Z", ladder.HeaderTimerKey: "forged"}
	s.scheduleMany([]timer.Timer{
		{Destination: "mail", Body: []byte("plain"), Headers: forged},
		{Destination: "mail", Body: []byte("named"), Key: "appointment:1", Deadline: deadline},
	})
	require.Len(t, forged, 2, "the caller's headers stay")

	arrived := map[string]arrival{}
	for _, a := range (clockSite{s}).start(timer.RelayConfig{}).wait(t, 2) {
		arrived[string(a.Body)] = a
		require.NotContains(t, a.Headers, "ladder-deadline")
	}
	require.Equal(t, "appointment:1", arrived["named"].TimerKey)
	require.WithinDuration(t, deadline, arrived["named"].Expires, 0)
	require.Empty(t, arrived["plain"].TimerKey)
	require.Zero(t, arrived["plain"].Expires)
}

func TestListsShowADeadlineThatMovesLeaveAlone(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	deadline := time.Now().UTC().Round(0)
	s.schedule(timer.Timer{Destination: "mail", Key: "a:1", Delay: time.Hour, Deadline: deadline, Headers: map[string]string{"a": "b"}})
	s.moveAll("a:", time.Hour)
	require.Equal(t, deadline, s.list("mail", timer.ListOptions{})[0].Deadline)
	due, err := s.timers.ListDue(t.Context(), s.pool, timer.Filter{}, timer.DueOptions{BodyBytes: 1})
	require.NoError(t, err)
	require.Equal(t, deadline, due[0].Deadline)
	require.Equal(t, map[string]string{"a": "b"}, due[0].Headers)

	s.schedule(timer.Timer{Destination: "mail", Key: "a:1", Delay: time.Hour})
	require.Zero(t, s.list("mail", timer.ListOptions{})[0].Deadline, "a new timer replaces the deadline too")
}

func TestMovesTakeNoTimerPastItsDeadline(t *testing.T) {
	t.Parallel()
	due := time.Now().Add(time.Hour).Truncate(time.Second)
	for name, c := range map[string]struct {
		deadline, by time.Duration // from due
		isRefused    bool
	}{
		"to just before it":           {deadline: time.Hour, by: time.Hour - time.Microsecond},
		"onto it":                     {deadline: time.Hour, by: time.Hour, isRefused: true},
		"beyond it":                   {deadline: time.Hour, by: 300 * 24 * time.Hour, isRefused: true},
		"to just before its fraction": {deadline: time.Second / 2, by: time.Second/2 - time.Microsecond},
		"onto its fraction":           {deadline: time.Second / 2, by: time.Second / 2, isRefused: true},
		"to a nanosecond before it":   {deadline: time.Hour + 1, by: time.Hour},
		"from a nanosecond before it": {deadline: 1, by: time.Microsecond, isRefused: true},
		"earlier":                     {deadline: time.Hour, by: -time.Minute},
		"away from a missed one":      {deadline: 0, by: time.Hour},
		"towards a missed one":        {deadline: -time.Hour, by: -time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			deadline := due.Add(c.deadline)
			s.scheduleMany([]timer.Timer{
				{Destination: "mail", Key: "all:1", At: due},
				{Destination: "mail", Key: "all:2", At: due, Deadline: deadline},
				{Destination: "mail", Key: "all:3", At: due, Deadline: deadline},
				{Destination: "mail", Key: "one", At: due, Deadline: deadline},
				{Destination: "other", Key: "all:0", At: due, Deadline: due.Add(1)},
			})
			tx := s.open(`SET LOCAL timezone = 'Asia/Kathmandu'`)
			_, allErr := s.timers.MoveAll(t.Context(), tx, "mail", "all:", c.by)
			_, oneErr := s.timers.Move(t.Context(), tx, "mail", "one", due.Add(c.by))
			require.NoError(t, tx.Commit(t.Context()))

			want := due
			if c.isRefused {
				for key, err := range map[string]error{`"all:2"`: allErr, `"one"`: oneErr} {
					require.ErrorIs(t, err, ladder.ErrInvalidMessage)
					require.ErrorContains(t, err, key)
					require.ErrorContains(t, err, deadline.UTC().Format(time.RFC3339Nano))
				}
			} else {
				require.NoError(t, errors.Join(allErr, oneErr))
				want = due.Add(c.by)
			}
			for _, e := range s.list("mail", timer.ListOptions{}) {
				require.WithinDuration(t, want, e.Due, 0, e.Key)
			}
		})
	}
}

func TestMovesSeeTheDeadlineOfATransactionThatTheyWaitFor(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	moves := map[string]func() error{
		"Move": func() error {
			_, err := s.timers.Move(t.Context(), s.pool, "mail", "a:1", time.Now().Add(4*time.Hour))
			return err
		},
		"MoveAll": func() error {
			_, err := s.timers.MoveAll(t.Context(), s.pool, "mail", "a:", 3*time.Hour)
			return err
		},
	}
	free := timer.Timer{Destination: "mail", Key: "a:1", Delay: time.Hour}
	limited := free
	limited.Deadline = time.Now().Add(2 * time.Hour)
	moveWhileReplaced := func(move func() error, old, replacement timer.Timer) (moveErr error) {
		s.schedule(old)
		tx := s.openTx()
		_, err := s.timers.Schedule(t.Context(), tx, replacement)
		require.NoError(t, err)
		commit := s.blockedBy(tx, func() error {
			moveErr = move()
			return nil
		})
		commit()
		return moveErr
	}
	const moved = `timers WHERE due > now() + interval '2 h'`
	for name, move := range moves {
		require.ErrorIs(t, moveWhileReplaced(move, free, limited), ladder.ErrInvalidMessage, name)
		require.Zero(t, s.count(moved), name)
		require.NoError(t, moveWhileReplaced(move, limited, free), name)
		require.Equal(t, 1, s.count(moved), name)
	}
}

func TestEditedDeadlineFailsNoMove(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.scheduleMany(keyed(time.Hour, "a:1"))
	for _, deadline := range []string{`"noon"`, `"2100-02-30T00:00:00Z"`, `"Z"`, `""`, `7`, `null`, `{}`} {
		_, err := s.pool.Exec(t.Context(), s.inSchema(`UPDATE ladder.timers SET headers = $1`), `{"ladder-deadline": `+deadline+`}`)
		require.NoError(t, err)
		require.Equal(t, timer.Changes{Changed: 1}, s.moveAll("a:", time.Hour), deadline)
		verdict, err := s.timers.Move(t.Context(), s.pool, "mail", "a:1", time.Now().Add(time.Hour))
		require.NoError(t, err, deadline)
		require.Equal(t, timer.Moved, verdict, deadline)
	}
}

func TestDeadlineInAnImplausibleYearIsRefused(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	for year, deadline := range map[string]time.Time{"1970": time.Unix(0, 0), "58908": time.Unix(1_796_800_000_000, 0)} {
		_, err := timers.Schedule(t.Context(), nil, timer.Timer{Destination: "mail", Deadline: deadline})
		require.ErrorIs(t, err, ladder.ErrInvalidMessage)
		require.ErrorContains(t, err, "Deadline is in the year "+year)
	}
}

func TestEditedDeadlineMakesOnlyItsTimerUnsendable(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.scheduleMany(keyed(0, "edited", "good"))
	_, err := s.pool.Exec(t.Context(), s.inSchema(`UPDATE ladder.timers SET headers = $1 WHERE key = 'edited'`), `{"ladder-deadline": "noon"}`)
	require.NoError(t, err)
	require.Equal(t, "good", clockSite{s}.start(timer.RelayConfig{}).wait(t, 1)[0].TimerKey)
	unsendable := timer.ListOptions{Unsendable: true}
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return len(s.list("mail", unsendable)) == 1 }))
	require.Contains(t, s.list("mail", unsendable)[0].Error, `"noon": must be a time in RFC 3339`)
}
