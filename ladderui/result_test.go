package ladderui_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

func TestTheNextLoadShowsTheResultOfARedirectOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	v := s.newVisitor()
	got := v.submit("?period=day", doing("pause mailer"))
	assert.Equal(t, http.StatusSeeOther, got.status)
	assert.Equal(t, "./?period=day", got.header.Get("Location"))

	const result = "mailer is paused. Its consumers stop"
	for _, path := range []string{"waiting?of=overview", "waiting?of=menu", "page.css"} {
		assert.NotContains(t, v.load(path), result, path)
	}
	s.serve(s.operator, nil) // another replica
	assert.Contains(t, v.load("?period=day"), result)
	assert.NotContains(t, v.load("?period=day"), result)
}

func TestAResultStaysOnItsPort(t *testing.T) {
	t.Parallel()
	staging := newSite(t, nil).newVisitor()
	production := staging // with the same cookies
	staging.referrer = "http://localhost:8081/admin/ladder/"
	production.referrer = "http://localhost:8082/admin/ladder/"
	staging.submit("", doing("resume mailer"))
	assert.NotContains(t, production.load(""), "is resumed")
	assert.Contains(t, staging.load(""), "is resumed")
	assert.NotContains(t, staging.load(""), "is resumed")
}

func TestAResultShowsTheNameOfAQueueVerbatim(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	const name = "a `b` c"
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: name, Destinations: []string{"abc"}}))
	v := s.newVisitor()
	v.submit("", doing("pause "+url.QueryEscape(name)))
	assert.Contains(t, v.load("explain"), name+" is paused.")
}

func TestAReadOnlyUserGetsNoResultFromACookie(t *testing.T) {
	t.Parallel()
	s := &site{TB: t}
	for _, isReadOnly := range []bool{false, true} {
		s.serve(unreachable(t, ladder.Config{}), func(c *ladderui.Config) { c.ReadOnly = isReadOnly })
		_, page := s.ask(http.MethodGet, "explain", nil, "Cookie", "ladder-result=text=made+up")
		assert.Equal(t, !isReadOnly, strings.Contains(page, "made up"))
	}
}

func TestOtherAnswersAreNoRedirects(t *testing.T) {
	t.Parallel()
	v := newSite(t, nil).newVisitor()
	for want, got := range map[string]answer{
		"mailer is paused.": v.send(http.MethodPost, "", doing("pause mailer")),
		"nothing was done":  v.submit("", url.Values{"do": {"pause mailer"}, "for": {"soon"}}),
	} {
		assert.Equal(t, http.StatusOK, got.status, want)
		assert.Contains(t, got.text, want)
		assert.Empty(t, got.header.Values("Set-Cookie"), want)
	}
}

func TestARedirectKeepsTheWarningAboutTheJournal(t *testing.T) {
	t.Parallel()
	a := newAudit(t, newSite(t, nil), func(*ladderui.Config) {})
	a.deleteJournal()
	v := a.newVisitor()
	require.Equal(t, http.StatusSeeOther, v.submit("", doing("pause mailer")).status)
	contains(t, v.load(""), "mailer is paused.", "This result stands, but", "not noted")
}

func TestTheButtonsOfTimersAndSchedulesRedirect(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	longest := strings.Repeat("ü", 127)
	s.schedule(destination, hostile, longest)
	s.repeat(destination, hostile)
	s.claimed(destination, "lost", 3, "-infinity")
	v := s.newVisitor()
	for _, c := range []struct{ page, do, key, result string }{
		{"timers", "move", hostile, "is due in"},
		{"timers", "cancel", longest, "is cancelled"},
		{"timers", "cancel", longest, "does not exist"},
		{"timers", "resend", "lost", "is back with the relays"},
		{"schedules", "pause", hostile, "is paused"},
		{"schedules", "resume", hostile, "is resumed"},
		{"schedules", "end", hostile, "is ended"},
	} {
		path := c.page + "?destination=" + destination
		got := v.submit(path, url.Values{"do": {c.do}, "destination": {destination}, "key": {url.QueryEscape(c.key)}, "due": {"3h"}})
		require.Equal(t, http.StatusSeeOther, got.status, c.do)
		assert.Equal(t, "./"+path, got.header.Get("Location"))
		assert.Less(t, len(got.header.Get("Set-Cookie")), 3000)
		assert.Contains(t, v.load(path), strings.Join(strings.Fields(c.key+" "+c.result), " "))
	}
}

func TestAQuestionAboutResendingIsNoRedirect(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.claimed(destination, "order-1", 3, "-infinity")
	s.claimed(destination, "order-10", 3, "-infinity")
	got := s.newVisitor().submit("timers", url.Values{"do": {"resend"}, "destination": {destination}, "key": {"order-1"}})
	assert.Equal(t, http.StatusOK, got.status)
	assert.Contains(t, got.text, "Nothing was resent yet")
}

// A script can repair the history in Chromium, so this test runs none.
func TestAReloadWithoutScriptsKeepsALaterPause(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.browser = fullBrowser
	require.NoError(t, s.operator.Pause(testwait.Context(t), queue))
	s.await("findings", "queue-paused")
	page := s.open("findings", false)
	page.click(`//button[.="Resume"]`)
	page.sees("mailer is resumed.")
	require.NoError(t, s.operator.Pause(testwait.Context(t), queue))
	page.do(chromedp.Reload())
	page.until("mailer is resumed.", false)
	paused, err := s.operator.IsPaused(testwait.Context(t), queue)
	require.NoError(t, err)
	assert.True(t, paused)
}

func TestAReplicaForgetsItsCountsWhenItShowsTheResultOfAnother(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.await("", "No problems found")
	s.await("waiting?of=menu", `id="count-findings" data-live>0<`)
	here := s.newVisitor()
	there := here // with the same cookies
	there.site = &site{TB: t}
	there.serve(s.operator, nil)
	there.submit("", doing("pause mailer"))
	assert.Regexp(t, `Findings unknown.*mailer is paused\.`, here.load("explain"))
}

func TestAskingForAConfirmationOutdatesNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 1, func(int, *amqp.Publishing) {})
	s.reasons("smtp: connection refused")
	got := s.newVisitor().send(http.MethodPost, "messages?queue=mailer.failed", doing("drop all"))
	require.Equal(t, http.StatusSeeOther, got.status)
	assert.Contains(t, s.get("waiting?of=menu"), `id="count-findings" data-live><b class="bad">1<`)
}
