package ladderui_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

func TestActionsOnMessagesAreNoted(t *testing.T) {
	t.Parallel()
	a := newAudit(t, newSite(t, nil), func(*ladderui.Config) {})
	a.store(queue, 10, func(i int, m *amqp.Publishing) {
		m.Body = fmt.Append(nil, "mail ", i)
		if i >= 7 {
			m.Headers[ladder.HeaderFailureReason] = fmt.Sprint("no customer ", i)
		}
	})
	a.publish("nowhere", "a", "b")
	a.until(func(r *ops.Report) bool { return *r.Parking.Ready == 2 && len(r.FailedQueues) == 1 })
	const list = "messages?queue=mailer.failed"
	keys := a.find(list, `name="id" value="([^"]*)"`)
	a.click(list, doing("replay "+keys[1]), ops.ActionReplay, 1, "1 message: id-1")
	a.click("message?queue=mailer.failed&id="+keys[0], url.Values{"body": {"better"}}, ops.ActionCorrect, 1, "1 message: id-0")
	require.Contains(t, a.log.WaitFor(t, "corrected body"), " by=ann")
	a.click(list, doing("drop "+keys[2]), ops.ActionDrop, 1, "1 message: id-2")
	require.Contains(t, a.log.WaitFor(t, "dropped a message"), " by=ann")

	confirm := func(path string, count int, kind ops.ActionKind, filter string) {
		a.click(path, url.Values{"seen": a.find(path, `name="seen" value="([^"]*)"`)}, kind, count, filter)
	}
	const dropping, replaying = "confirm?queue=mailer.failed&do=drop", "confirm?queue=mailer.failed&do=replay"
	confirm(dropping+"&id="+keys[9], 1, ops.ActionDrop, "1 message: id-9")
	confirm(dropping+"&group="+a.find(list+"&search=customer", `group=(\w+)`)[0], 2, ops.ActionDrop, `all messages, reason "no customer …"`)
	confirm(replaying+"&search=mail&except=id-6&since=2025-12-24+08:00", 3, ops.ActionReplay,
		`all messages, containing "mail", not containing "id-6", from 2025-12-24 08:00:00 +00:00`)
	confirm("confirm?do=replay&to=email.welcome&queue="+a.operator.Ladder().ParkingQueue(), 2, ops.ActionReplay, "to email.welcome: all messages")
	a.arrives("mail 1", "better", "mail 3", "mail 4", "mail 5", "a", "b")

	a.deleteJournal()
	_, page := a.ask(http.MethodPost, list, doing("replay "+keys[6]))
	require.Regexp(t, `(?s)1 message replayed.</p><p class="error" role="alert">This result stands, but the action was not noted`, page)
}

func TestActionsOnQueuesAreNoted(t *testing.T) {
	t.Parallel()
	a := newAudit(t, newSite(t, nil), func(*ladderui.Config) {})
	for _, wrong := range []url.Values{{"for": {"soon"}}, {"for": {"0s"}}, {"note": {strings.Repeat("a", 501)}}} {
		wrong.Set("do", "pause mailer")
		_, page := a.ask(http.MethodPost, "", wrong)
		require.Contains(t, page, `role="alert"`)
		require.NotContains(t, page, "is paused")
	}
	a.ask(http.MethodPost, "", url.Values{"do": {"pause mailer"}, "for": {"4h"}, "note": {"maintenance"}}, "User", "ann")
	paused := a.next()
	require.Equal(t, []string{"pause", "ann", "maintenance"}, []string{string(paused.Kind), paused.By, paused.Note})
	require.Contains(t, paused.Filter, "for 4h with ladderui from 127.0.0.1:")
	a.ask(http.MethodPost, "", doing("pause mailer")) // without a duration
	require.NotContains(t, a.next().Filter, "for ")
	_, page := a.ask(http.MethodGet, "queue?name=mailer", nil)
	require.Regexp(t, `It is paused since [^a-z]+ by ann: maintenance`, plainly(page))
	require.NotContains(t, page, " selected>", "a new note must not shorten the pause unnoticed")
	a.click("", doing("realign"), ops.ActionRealign, 0, "")
	a.ask(http.MethodPost, "", doing("resume mailer"))
	got := a.next()
	require.Equal(t, []string{"resume", "mailer", "root"}, []string{string(got.Kind), got.Queue, got.By}, "without a user, the operator's name stays")
}

func TestActionsOnTimersAreNoted(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.url = brokertest.VHost(t)
	a := newAudit(t, s.site, func(c *ladderui.Config) { c.Timers, c.Database = s.timers, s.pool })
	const where = "destination " + destination
	one := func(do, key string) url.Values {
		return url.Values{"do": {do}, "destination": {destination}, "key": {key}, "once": {key}}
	}
	s.schedule(destination, "a", "b:1", "b:2")
	add := s.addForm(`{"key":"a","delay":"1h"}` + "\n" + `{"key":"b:3","delay":"1h"}`)
	add.Set("keep", "1")
	a.click("add", add, "schedule timers", 1, where+", key b:3")
	a.ask(http.MethodPost, "add", add) // a double click is no second action

	move := one("move", "a")
	due := time.Now().UTC().Add(72 * time.Hour).Format(time.DateTime)
	move.Set("due", due)
	a.click("timers", move, "move timers", 1, where+", key a, to "+due+" UTC")
	a.click("timers", one("cancel", "a"), "cancel timers", 1, where+", key a")
	a.ask(http.MethodPost, "timers", one("cancel", "a"), "User", "ann") // it changes nothing, so it is no action
	path, form := s.fields(prefixPath("b:", "move", "3h"), "")
	a.click(path, form, "move timers", 3, where+", prefix b:, to 3h later")
	path, form = s.fields(prefixPath("b:", "cancel", ""), "")
	a.click(path, form, "cancel timers", 3, where+", prefix b:")

	for _, key := range []string{"c", "c:1", "d"} {
		s.claimed(destination, key, 1, "-infinity")
	}
	a.ask(http.MethodPost, "timers", one("resend", "c")) // it only asks
	a.click("timers", one("resend together", "c"), "resend timers", 2, where+", prefix c")
	path, form = s.fields("timers?unsendable=1", "delete")
	a.click(path, form, "cancel timers", 1, where+", key d")

	s.repeat(destination, "e")
	for _, verb := range []string{"run", "pause", "resume", "end"} {
		a.click("schedules", one(verb, "e"), ops.ActionKind(verb+" schedule"), 1, where+", key e")
	}

	a.deleteJournal()
	const unnoted = "This result stands, but the action was not noted"
	contains(t, s.text(http.MethodPost, "add", s.addForm(`{"key":"f","delay":"1h"}`)), "Added 1 timer", unnoted)
	contains(t, s.text(http.MethodPost, "timers", one("cancel", "f")), "f is cancelled", unnoted, "there is no journal")
}
