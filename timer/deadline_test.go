package timer_test

import (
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
