package ladderui_test

import (
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFindUnsendableTimers(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule(destination, "waits")
	s.claimed(destination, "leaves", 1, "now")
	require.NotContains(t, s.get("timers"), "given up")
	contains(t, s.get("timers?unsendable=1"), "There are no unsendable timers")
	s.claimed("pay&x", hostile, 1, "-infinity")
	require.NotContains(t, s.get("timers?destination="+destination), "given up")
	contains(t, s.get("timers?search=waits&destination=pay%26x"), "given up on timers for pay&x.")
	contains(t, s.get("timers?search=waits"), "given up on timers for pay&x.", "ladder timers schedule")
	page := s.get("timers?unsendable=1")
	contains(t, page, hostile, "Unsendable: too <large>")
	require.NotRegexp(t, "leaves|being sent|New time", page)
	s.readOnly("timers", "resend", "Unsendable:")
	for _, to := range []string{"a", "b", "c", "d", "e"} {
		s.claimed(to, "k", 1, "-infinity")
	}
	contains(t, s.get("timers"), "for a, b, c, d, e and other destinations")
}

func TestResendAsksAboutLongerKeys(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	for _, key := range []string{hostile, "order:4", "order:42", "order:5"} {
		s.claimed(destination, key, 1, "-infinity")
	}
	unsendable := func() (keys []string) {
		for _, e := range s.list(destination) {
			if e.Unsendable {
				keys = append(keys, e.Key)
			}
		}
		return keys
	}
	resend := s.form("timers?unsendable=1", "resend")
	contains(t, resend(), hostile+" is back with the relays")
	contains(t, resend(), "not unsendable any more")
	contains(t, s.form("timers?unsendable=1", "resend")(), "Nothing was resent yet", "together with them:\norder:42")
	form := url.Values{"do": {"resend together"}, "destination": {destination}}
	contains(t, s.text(http.MethodPost, "timers", form), "nothing was done") // an empty key would select all
	require.Len(t, unsendable(), 3)
	form.Set("key", "order:4")
	contains(t, s.text(http.MethodPost, "timers", form), "order:4 and 1 other timer are back")
	require.Equal(t, []string{"order:5"}, unsendable())
}

func TestResendTimersThatAreBackingOff(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.claimed(destination, "order:41", 1, "now")
	require.NotContains(t, s.get("timers"), "keeps failing")
	later := time.Now().Add(time.Hour).Format(time.RFC3339)
	for _, key := range []string{"order:4", "order:42", "order:5"} {
		s.claimed(destination, key, 13, later)
	}
	s.exec(`UPDATE ladder.outbox SET due = due - interval '1 h'`)
	s.exec(`INSERT INTO ladder.timers SELECT $1, 'order:40:' || i, now() + interval '1 h', gen_random_uuid(), '', '{}', ''
		FROM generate_series(1, 1500) AS i`, destination)
	const overdue = "timers?until=0s"
	contains(t, s.get(overdue), "Publishing keeps failing for 3 timers", "4 timers", "waits after 13 attempts")
	s.readOnly(overdue, "resend", "Last attempt:")
	contains(t, s.form(overdue, "resend")(), "Nothing was resent yet", "together with them:\norder:42")
	form := url.Values{"do": {"resend together"}, "destination": {destination}, "key": {"order:4"}}
	contains(t, s.text(http.MethodPost, overdue, form), "order:4 and 1 other timer are back", "keeps failing for 1 timer")
	contains(t, s.form(overdue, "resend")(), "order:5 is back with the relays")
}

func TestCancelUnsendableTimers(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.claimed(destination, hostile, 1, "-infinity")
	contains(t, s.form("timers", "delete")(), hostile+" is cancelled: its message will not be sent")
	s.claimed(destination, "tried", 2, "-infinity")
	contains(t, s.get("timers"), "An earlier attempt may have delivered")
	contains(t, s.form("timers", "delete")(), "tried is cancelled, but an earlier attempt may have delivered", "There are no timers")

	s.claimed(destination, "pay", 2, "-infinity")
	stale := s.form("timers", "delete")
	s.schedule(destination, "pay") // the correction
	contains(t, stale(), "not unsendable any more")
	s.claimed(destination, "pay", 2, "-infinity")
	contains(t, stale(), "not unsendable any more")
	require.Len(t, s.list(destination), 2)
	contains(t, s.form("timers", "delete")(), "pay is cancelled, but an earlier attempt")
	contains(t, s.form("timers", "cancel")(), "pay is cancelled: its message will not be sent", "There are no timers")
}

func TestCancelTakesOnlyTheClickedMessage(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	addEvent := func(id string) {
		s.exec(`INSERT INTO ladder.outbox VALUES ($1, 'pay', now(), $2, '', '{}', '', '-infinity', 1, 'too large')`, destination, id)
	}
	const older, newer = "00000000-0000-8000-8000-000000000001", "00000000-0000-8000-8000-000000000002"
	addEvent(older)
	cancelOlder := s.form("timers", "delete")
	addEvent(newer)
	contains(t, cancelOlder(), "pay is cancelled")
	left := s.list(destination)
	require.Len(t, left, 1)
	require.Equal(t, newer, left[0].MessageID)
}

func TestResentTimersCanBeCancelledButNotMoved(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.claimed(destination, "pay:1", 1, "-infinity")
	page := s.form("timers", "resend")()
	contains(t, page, "waits for another attempt", "too <large>")
	require.NotRegexp(t, "New time|being sent", page)

	s.schedule(destination, "pay:2")
	s.exec(`UPDATE ladder.timers SET due = now() - interval '1 h'`)
	path := prefixPath("pay:", "move", "1h")
	move, otherTab := s.form(path, ""), s.form(path, "")
	contains(t, move(), "Moved 1 timer")
	contains(t, otherTab(), "nothing has changed")
	contains(t, s.form("timers?search=pay:1", "cancel")(), "pay:1 is cancelled: its message will not be sent")
}
