package ladderui_test

import (
	"html"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

func TestAddTimersInTheBrowser(t *testing.T) {
	t.Parallel()
	for zone, scripts := range map[string]bool{"Europe/Berlin": true, "UTC": false} {
		s := newTimerSite(t)
		s.browser = fullBrowser
		s.claimed(destination, "a", 1, "-infinity")
		location, err := time.LoadLocation(zone)
		require.NoError(t, err)
		day := time.Now().AddDate(0, 0, 3)
		due := time.Date(day.Year(), day.Month(), day.Day(), 12, 0, 0, 0, location)
		lines := "\n" + `{"key": "a", "at": "` + due.Format(time.DateTime) + `", "body": "</textarea>&amp;"}` + "\n"

		page := s.open("timers", scripts)
		page.click(`//article//a[.="Add timers"]`)
		page.sees("without an offset are in "+zone, "1 MiB")
		page.fill("Timers", lines+"oops")
		page.click(`//button[.="Add timers"]`)
		page.sees("nothing was stored: line 3")
		require.Equal(t, lines+"oops", eval[string](page, `document.querySelector("textarea").value`))
		page.fill("Timers", lines)
		page.click(`//button[.="Add timers"]`)
		page.sees("Added 1 timer for email.welcome. Replaced 1 existing timer.")
		added := s.list(destination)
		require.Len(t, added, 1)
		require.WithinDuration(t, due, added[0].Due, 0)
		page.do(chromedp.Reload())
		page.sees("Added 1 timer")
		require.Equal(t, added, s.list(destination))
	}
}

func TestAddRefusesExportsAndOtherDestinations(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	for line, says := range map[string]string{
		`{"key": "a", "at": "2020-01-01", "message_id": "0b5c1a52-7a51-4c0e-9d3b-000000000001"}`: "import an export with",
		`{"key": "a", "delay": "1h", "destination": "other"}`:                                    "the timer is for other",
	} {
		_, page := s.ask(http.MethodPost, "add", s.addForm(line))
		require.Contains(t, page, says)
	}
	require.Empty(t, s.list(destination))
}

func TestAddTimersOnce(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.readOnly("add", "", "read-only for you")
	s.schedule(destination, "waits")
	s.claimed(destination, "unsendable", 1, "-infinity")
	s.claimed(destination, "leaves", 1, "now")
	form := s.addForm(`{"key": "waits", "delay": "1h"}
{"key": "unsendable", "delay": "1h"}
{"key": "leaves", "delay": "1h", "body": "ü", "content_type": "text/plain", "headers": {"a": "b"}}`)
	form.Set("keep", "1")
	contains(t, s.text(http.MethodPost, "add", form), "Added 1 timer for email.welcome. Kept 2 existing timers.")
	var stored string
	require.NoError(t, s.pool.QueryRow(t.Context(),
		`SELECT concat_ws(' ', convert_from(body, 'UTF8'), content_type, headers) FROM `+s.schema+`.timers WHERE key = 'leaves'`).Scan(&stored))
	require.Equal(t, `ü text/plain {"a": "b"}`, stored)
	s.exec(`TRUNCATE ladder.timers, ladder.outbox`) // all were sent
	contains(t, s.text(http.MethodPost, "add", form), "only the first took effect")
	require.Empty(t, s.list(destination))
}

func TestWrongFormsAddNothing(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	const good = `{"key": "a", "delay": "1h"}` + "\r\n"
	refused := func(field, value, want string) {
		form := s.addForm(good)
		form.Set("keep", "1")
		form.Set(field, value)
		_, page := s.ask(http.MethodPost, "add", form)
		contains(t, html.UnescapeString(page), want, form.Get("lines")+"</textarea>", `value="`+form.Get("destination")+`"`, " checked")
	}
	refused("lines", good+good, `line 2: the key "a" is also on line 1`)
	refused("lines", good+"\n"+`{"key": "b", "delay": "400d"}`, "line 3: delay too long")
	refused("lines", good+strings.Repeat(" ", 1<<20), "over 1 MiB")
	refused("lines", " ", "has no timers")
	refused("destination", "", "nothing was stored: invalid destination")
	refused("zone", "Mars", "not a time zone")
	refused("once", "", "form is incomplete")
	require.Empty(t, s.list(destination))
	s.exec(`DROP TABLE ladder.timers CASCADE`)
	refused("lines", good, "nothing has changed")
}

func TestTimersWithDeadlines(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	deadline := time.Now().UTC().Add(2 * time.Hour).Format(time.DateTime)
	s.text(http.MethodPost, "add", s.addForm(`{"key": "v:1", "delay": "1h", "deadline": "`+deadline+`"}`))
	contains(t, s.get("timers"), "deadline "+deadline)
	require.NotContains(t, s.get("timers"), "after its deadline")

	const refusal = `timer "v:1" would miss its deadline`
	before := s.list(destination)
	contains(t, s.form(prefixPath("v:", "move", "3h"), "")(), "nothing was done", refusal)
	action, fields := s.fields("timers", "move")
	fields.Set("due", "3h")
	contains(t, s.text(http.MethodPost, action, fields), refusal)
	require.Equal(t, before, s.list(destination))

	s.exec(`UPDATE ladder.timers SET due = due + interval '1 day'`)
	action, fields = s.fields("timers", "move")
	fields.Set("due", "3h")
	contains(t, s.text(http.MethodPost, action, fields), "Its deadline does not move", "due after its deadline")
}
