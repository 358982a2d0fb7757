package ladderui_test

import (
	"encoding/csv"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	cdpbrowser "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

// mails stores n failed mails. One in 15 is for an expired offer, and mails returns the others.
func (s *site) mails(n int) (wanted []string) {
	s.Helper()
	s.store(queue, n, func(i int, m *amqp.Publishing) {
		m.Body = fmt.Appendf(nil, `{"customer":%d,"mail":"expired offer"}`, i)
		if i%15 != 7 {
			m.Body = fmt.Appendf(nil, `{"customer":%d,"mail":"welcome"}`, i)
			wanted = append(wanted, string(m.Body))
		}
	})
	return wanted
}

func TestMailProviderWasDown(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	wanted := s.mails(3000)
	page := s.open("", false)
	page.sees("3,000 failed", "smtp: connection refused\tmailer\t3,000\t2025-12-24 08:00:00 UTC")
	page.click(`//a[.="smtp: connection refused"]`)
	page.sees("1 to 50 of 3,000")
	page.fill("Contains", `"mail": "Expired`)
	page.click(`//button[.="Search"]`)
	page.sees("200 messages found")
	page.click(`//a[.="Drop all…"]`)
	page.confirm("Drop 200 messages", "200 messages dropped.")
	page.sees("None of the 2,800 messages in mailer.failed matches.")
	page.click(`//a[.="Back to the overview"]`)
	page.goTo("Failed")
	page.click(`//a[@aria-label="Replay: smtp: connection refused"]`)
	page.confirm("Replay 2,800 messages", "2,800 messages replayed.")
	s.arrives(wanted...)
}

func TestReplayAllButSome(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	wanted := s.mails(150)
	page := s.open("messages?queue=mailer.failed", false)
	page.fill("Does not contain", "expired")
	page.click(`//button[.="Search"]`)
	page.click(`//a[.="Replay all…"]`)
	page.confirm("Replay 140 messages", "140 messages replayed.")
	page.sees("None of the 10 messages")
	s.arrives(wanted...)
}

func TestOneBadBodyAmongMany(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 5000, func(i int, m *amqp.Publishing) {
		m.Body, m.ContentType = []byte(`{"amount":1}`), "application/json"
		if i == 4321 {
			m.Body, m.Headers["tenant"] = []byte("\n{\"amount\":\n12,50}"), "Müller & Söhne"
		}
	})
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "audit", Destinations: []string{destination}}))
	page := s.open("", false)
	page.click(`//a[@aria-label="5,000 failed in mailer"]`)
	page.fill("Contains", "MÜLLER")
	page.click(`//button[.="Search"]`)
	page.sees("1 message found")
	details := page.details("id-4321")
	assert.Equal(t, "history?id=id-4321", eval[string](page, `document.querySelector("[aria-label^='History of']").getAttribute("href")`))
	page.click(details + `//a[.="Open or correct"]`)
	page.sees("id-4321", "tenant\tMüller & Söhne")
	page.click(`//summary[.="Correct…"]`)
	page.click(`//button[.="Replay corrected message"]`)
	page.sees("nothing was replayed: the body must be JSON, but line 3 has an error")
	page.fill("Body", strings.Replace(eval[string](page, `document.querySelector("textarea").value`), "12,50", "12.50", 1))
	page.click(`//button[.="Replay corrected message"]`)
	page.sees("id-4321 was corrected")
	s.arrives("\n{\"amount\":\n12.50}")
	d := s.last.Load()
	assert.Equal(t, []any{"id-4321", "Müller & Söhne", "application/json", destination}, []any{d.MessageId, d.Headers["tenant"], d.ContentType, d.Destination})
	for name, want := range map[string]int{"audit": 0, ladder.FailedQueue(queue): 4999} {
		state, err := s.channel().QueueDeclarePassive(name, true, false, false, false, nil)
		require.NoError(t, err)
		assert.Equal(t, want, state.Messages, name)
	}
}

func TestFaultLongOutage(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	s := newSiteOn(t, broker, nil)
	page := s.open("", true)
	require.NoError(t, s.publisher.PublishDelayed(testwait.Context(t), destination, 6*time.Minute+time.Second, amqp.Publishing{}))
	published := time.Now()
	page.sees("No problems found", "Delayed\n1\n")
	require.NoError(t, broker.Stop(testwait.Context(t)))
	page.sees("This page is out of date")
	time.Sleep(time.Until(published.Add(15 * time.Second))) // the outage; a shorter one is no finding
	require.NoError(t, broker.Start(testwait.Context(t)))
	page.until("This page is out of date", false)
	page.sees("Could not check: whether an outage of the broker has made messages late")
	page.reloadUntil("warning: broker-restarted")
	page.renew()
	assert.Contains(t, page.text(), "warning: broker-restarted")
	page.click(`//button[.="Realign"]`)
	page.sees("back on time.", "Delayed\n1\n")
	page.until("broker-restarted", false)
}

// pause pauses the queue for an hour, and waits until its consumer has stopped.
func (t *tab) pause() {
	t.Helper()
	t.reloadUntil("mailer\trunning") // the first statistics of a queue can lack its consumer
	t.click(`//a[@aria-label="Pause mailer"]`)
	t.fill("Note", "the `provider` is <down>")
	t.click(`//button[.="Pause"]`)
	t.sees("mailer is paused for 1h.", "warning: queue-paused", "the `provider` is <down>")
	t.reloadUntil("mailer\tpaused since")
	t.reloadUntil("\t0\tResume")
}

// seesReady waits until the only queue has a number of ready messages.
func (t *tab) seesReady(n string) {
	t.Helper()
	t.sees("Ready\n" + n + "\n")
}

func TestFaultLongStopForAnHour(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	page := s.open("", false)
	page.reloadUntil("mailer\trunning")
	watcher := s.open("", true)
	page.pause()
	s.publish(destination, "a", "b")
	watcher.sees("warning: queue-paused", "mailer\tpaused since", "Resume")
	watcher.seesReady("2")
	assert.InDelta(t, time.Hour.Seconds(), eval[float64](watcher, `(([since, until]) => (until - since) / 1000)(
		[...document.querySelectorAll(".queues small time")].map((time) => Date.parse(time.dateTime.replace(" ", "T"))))`), 60)
	require.Empty(t, s.arrived)
	during := s.open("findings", true)
	during.sees("queue-paused")
	page.click(`//article//button[.="Resume"]`)
	page.sees("mailer is resumed.")
	s.arrives("a", "b")
	watcher.sees("mailer\trunning", "Pause…")
	during.until("queue-paused", false)
}

func TestFaultLongLateMessage(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	page := s.open("", true)
	page.pause()
	due := amqp.Table{ladder.HeaderNotBefore: time.Now().Add(-time.Hour).UnixMilli()}
	require.NoError(t, s.channel().Publish("", queue, false, false, amqp.Publishing{MessageId: "order-17", Headers: due, Body: []byte("late")}))
	page.seesReady("1")
	page.sees("mailer\tpaused") // the page shows why it has not come
	page.click(`//td/button[.="Resume"]`)
	s.arrives("late")
	require.Eventually(t, func() bool { return s.late.last.Load() != nil }, testwait.Limit, 10*time.Millisecond)
	assert.Regexp(t, `queue=mailer .*message_id=order-17 .*=1h\d+m`, *s.late.last.Load())
}

func TestReadOnlyForSomeUsers(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(c *ladderui.Config) {
		c.MayChange = func(r *http.Request) bool { return r.Header.Get("Role") == "admin" }
	})
	s.fail("broken", "secret")
	page := s.open("", true)
	for _, link := range []string{"Findings", "Look at them", "Open", "Back to the messages", "Overview"} {
		if link == "Open" {
			page.details("secret")
		}
		page.click(`//a[.="` + link + `" or span="` + link + `"]`)
		page.sees("read-only", map[string]string{"Findings": "failed-not-empty", "Open": "Back to the messages", "Overview": "Why messages fail"}[link])
		require.Zero(t, eval[int](page, `document.querySelectorAll("[method=post] button, textarea").length`), link)
	}
	_, live := s.ask(http.MethodGet, "waiting?of=overview", nil)
	require.NotContains(t, live, "Pause")
	_, form := s.ask(http.MethodGet, "queue?name=mailer", nil)
	require.NotContains(t, form, "<button")
	const confirm = "confirm?queue=mailer.failed&do=replay"
	_, question := s.ask(http.MethodGet, confirm, nil)
	require.NotContains(t, question, "<button")
	for path, do := range map[string]string{"": "pause mailer", "messages?queue=mailer.failed": "replay all", confirm: "replay", "message": "", "timers": "cancel"} {
		status, _ := s.ask(http.MethodPost, path, url.Values{"do": {do}})
		require.Equal(t, http.StatusForbidden, status, path)
	}
	_, question = s.ask(http.MethodGet, confirm, nil, "Role", "admin")
	_, text := s.ask(http.MethodPost, confirm, seenIn(question), "Role", "admin")
	require.Contains(t, text, "1 message replayed")
}

func TestListForAnAuditor(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 1261, func(i int, m *amqp.Publishing) { m.Body = []byte([]string{"=1+1", "Grüße,\n\"Jörg\""}[i%2]) })
	page := s.open("messages?queue=mailer.failed", true)
	page.details("id-0")
	page.sees("2025-12-24 09:00:00 +01:00")
	folder := t.TempDir()
	_, err := chromedp.Call(page.ctx, cdpbrowser.SetDownloadBehavior, cdpbrowser.SetDownloadBehaviorParams{Behavior: "allow", DownloadPath: folder})
	require.NoError(t, err)
	page.fill("From", "2025-12-24 09:01")
	page.fill("Until", "24.12.2025 9:21")
	page.click(`//button[.="Download CSV"]`)
	var file []byte
	require.Eventually(t, func() bool {
		file, err = os.ReadFile(filepath.Join(folder, "mailer.failed.csv"))
		return err == nil && len(file) > 0
	}, testwait.Limit, 50*time.Millisecond)

	text, marked := strings.CutPrefix(string(file), "\ufeff")
	require.True(t, marked, "Excel needs the mark for umlauts")
	rows, err := csv.NewReader(strings.NewReader(text)).ReadAll()
	require.NoError(t, err)
	require.Len(t, rows, 1+1200)
	for i, row := range rows[1:] { // although the list has changed the order in the queue
		require.Equal(t, fmt.Sprint("id-", 60+i), row[0])
	}
	assert.Subset(t, rows[1], []string{"'=1+1", "2025-12-24 09:01:00", "UTC+01:00"})
	assert.Subset(t, rows[1200], []string{"Grüße,\n\"Jörg\"", "2025-12-24 09:20:59"})
}
