package ladderui_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

// find submits the search field of the menu.
func (t *tab) find(text string) {
	t.Helper()
	t.do(chromedp.SendKeys(`//nav//input[@name="text"]`, text+"\r"))
	t.sees("are never searched")
}

func TestAReaderFindsACustomersMessages(t *testing.T) {
	t.Parallel()
	const address = "ada+shop@example.com"
	s, db := newSite(t, nil), newTimerSite(t)
	s.serve(s.operator, func(c *ladderui.Config) {
		c.ReadOnly = true
		c.Timers, c.Database = db.timers, db.pool
	})
	s.fail("no such mailbox", "welcome, "+address, "welcome, somebody")
	s.publish("nowhere", "invoice for "+address)
	s.until(func(r *ops.Report) bool { return *r.Parking.Ready == 1 })
	for key, body := range map[string]string{"trial:42": "reminder for " + address, "trial:420": "reminder for somebody"} {
		_, err := db.timers.Schedule(testwait.Context(t), db.pool, timer.Timer{Destination: "reminders", Key: key, Delay: time.Hour, Body: []byte(body)})
		require.NoError(t, err)
	}

	for link, body := range map[string]string{
		`//a[.="1 failed in mailer: no such mailbox"]`: "welcome, ",
		`//a[.="1 parked for destination nowhere"]`:    "invoice for ",
		`(//a[.="Open the message"])[1]`:               "welcome, ",
		`//p[@class="keylinks"]/a`:                     "reminder for ",
	} {
		page := s.open("explain", false)
		page.find(address)
		page.sees(`1 timer for reminders: "trial:42"`, "The ladder has no journal")
		page.click(link)
		page.sees(body + address)
		page.until("somebody", false)
	}
}

func TestFindLinksToTheJournal(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	s.note(1, func(int) journal.Note {
		failedAt := time.Now().Add(-48 * time.Hour)
		return journal.Note{
			Kind: journal.Retried, Time: failedAt.UnixMilli(), Next: time.Now().Add(time.Hour).UnixMilli(),
			Queue: "hooks", ID: "hook-1", Attempt: 1, Reason: "teapot",
		}
	})
	for _, link := range []string{"1 waiting for a retry in hooks", "1 note in the history"} {
		page := s.open("explain", true)
		page.find("teapot")
		page.sees("Other ladders were not searched: ladder.3x")
		page.click(`//a[starts-with(., "` + link + `")]`)
		page.sees("hook-1")
	}
}

func TestFindOffersToSearchAGapAlone(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 1, func(_ int, m *amqp.Publishing) {
		m.ContentEncoding = "gzip"
		m.Body = []byte("\x1f\x8b broken")
	})
	page := s.open("find?text=never-sent", true)
	page.sees("Nothing was found, but ", "1 message with a body that could not be searched", "failed list mailer.failed --search never-sent")
	page.click(`//a[.="Search it alone"]`)
	page.sees("1 message could not be searched")
}

func TestFindKeepsTextAsText(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule("reminders", hostile)
	contains(t, s.get("find?text="+url.QueryEscape(hostile)), `1 timer for reminders: "<script>x`, "failed, parked and stopped messages: ")
	contains(t, s.get("find?text=+"), "must not be empty")
	contains(t, s.get("find?text="+strings.Repeat("a", 1001)), "has 1,001 bytes: must have at most 1,000")

	status, page := s.ask(http.MethodGet, "find", nil)
	assert.Equal(t, http.StatusOK, status)
	assert.NotContains(t, page, "Nothing was found")
}

func TestAKeyOfASearchShowsNoOtherKeys(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	for i := range 150 { // more than a page, and due before the one that is wanted
		s.schedule("reminders", fmt.Sprint("trial:1", i))
	}
	s.schedule("reminders", "trial:1")
	s.claimed("reminders", "trial:1", 3, "infinity")
	page := s.get("timers?destination=reminders&only=trial:1")
	contains(t, page, "2 timers", `Only the key "trial:1"`)
	assert.NotContains(t, page, "trial:10")

	for _, key := range []string{"digest:1", "digest:10"} {
		_, err := s.timers.Repeat(testwait.Context(t), s.pool, timer.Recurring{Destination: "reports", Key: key, Cron: "0 3 * * *"})
		require.NoError(t, err)
	}
	page = s.get("schedules?destination=reports&only=digest:1")
	contains(t, page, "0 3 * * *")
	assert.NotContains(t, page, "digest:10")
}
