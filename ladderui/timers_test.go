package ladderui_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

func TestOneCustomersTimer(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	timers, db := s.timers, s.pool
	due := time.Now().Add(72 * time.Hour)
	for i := range 130 {
		to := []string{destination, "invoice"}[i/60%2]
		_, err := timers.Schedule(testwait.Context(t), db, timer.Timer{Destination: to, Key: fmt.Sprintf("trial:Customer-%03d:end", i), At: due})
		require.NoError(t, err)
	}
	page := s.open("explain", true)
	page.do(chromedp.EmulateViewport(1400, 900))
	page.goTo("Timers")
	page.sees("130 timers", "Customer-129", "Customer-089", "in 3d", "are in Europe/Berlin")
	page.click(`//a[.="More timers"]`)
	page.sees("Customer-090", "Customer-119")
	require.Equal(t, 30, eval[int](page, `document.querySelectorAll("#timers .more").length`))
	byKey := s.get("timers?from=invoice&after=trial:Customer-089:end")
	contains(t, byKey, "Customer-090", "Customer-119")
	require.NotContains(t, byKey, "Customer-089")
	contains(t, s.get("timers?from=invoice&after=gone"), "Customer-000")

	page.fill("Key contains", " customer-077 ")
	page.click(`//button[.="Search"]`)
	page.click(details)
	page.sees("Customer-077", "for invoice")
	page.fill("New time", "soon")
	page.click(`//button[.="Move"]`)
	page.sees(`"soon"`, "a delay such as 3h")
	page.click(details)
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	year, month, _ := time.Now().Date()
	newTime := time.Date(year, month+1, 24, 9, 0, 0, 0, berlin)
	page.fill("New time", newTime.Format(time.DateOnly)+" 9:00")
	page.click(`//button[.="Move"]`)
	page.sees("at " + newTime.Format(time.DateTime+" -07:00") + ".")
	moved, err := timers.List(testwait.Context(t), db, "invoice", timer.ListOptions{Contains: "077"})
	require.NoError(t, err)
	require.Len(t, moved, 1)
	require.Equal(t, newTime.UTC(), moved[0].Due.UTC())
	page.click(details)
	page.click(`//summary[.="Cancel…"]`)
	page.click(`//button[.="Cancel this timer"]`)
	page.sees("Customer-077:end is cancelled", "There are no such timers")
}

func TestTimersWithoutScripts(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	timers, db := s.timers, s.pool
	for _, key := range []string{"trial:1", "other\nline"} {
		_, err := timers.Schedule(testwait.Context(t), db, timer.Timer{Destination: destination, Key: key, At: time.Now().Add(time.Hour)})
		require.NoError(t, err)
	}
	page := s.open("timers", false)
	page.sees("are in UTC")
	const other = `//tr[contains(th, "other")]`
	page.click(other + details)
	page.click(other + `/following::summary[1]`)
	page.click(other + `/following::button[.="Cancel this timer"][1]`)
	page.sees("other line is cancelled")
	page.click(details)
	page.fill("New time", "30d")
	page.click(`//button[.="Move"]`)
	page.sees("trial:1 is due in 30d")
	left, err := timers.List(testwait.Context(t), db, destination, timer.ListOptions{})
	require.NoError(t, err)
	require.Len(t, left, 1)
	require.WithinDuration(t, time.Now().Add(30*24*time.Hour), left[0].Due, testwait.Limit)
}

func TestWhatIsDueTomorrow(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	// Each day has its own timers and schedule, so the test holds even if midnight passes.
	now := time.Now().In(berlin)
	midnight := func(day int) time.Time { return time.Date(now.Year(), now.Month(), now.Day()+day, 0, 0, 0, 0, berlin) }
	for day := range 4 {
		for key, at := range map[string]time.Time{"sunrise": midnight(day), "night": midnight(day + 1).Add(-time.Second)} {
			_, err := s.timers.Schedule(t.Context(), s.pool, timer.Timer{
				Destination: key + ".mail", Key: fmt.Sprint(key, day), At: at, Body: fmt.Appendf(nil, "for %s of day %d", key, day),
			})
			require.NoError(t, err)
		}
		for _, key := range []string{"report", "paused"} {
			_, err := s.timers.Repeat(t.Context(), s.pool, timer.Recurring{
				Destination: "office", Key: fmt.Sprint(key, day), Cron: "0 9,17 " + midnight(day).Format("2 1 *"), Zone: berlin.String(),
			})
			require.NoError(t, err)
		}
	}
	s.exec(`UPDATE ladder.recurring SET paused = key LIKE 'paused%'`)

	page := s.open("timers", true)
	page.do(chromedp.EmulateViewport(1400, 900))
	page.click(`//a[.="Tomorrow"]`)
	page.sees("are in Europe/Berlin", "Due in the next 24 hours: timers and schedules", "Next 30 days (Europe/Berlin)")
	date, day := eval[string](page, `document.querySelector("[name=since]").value`), 1
	if date != midnight(1).Format(time.DateOnly) && !time.Now().Before(midnight(1)) {
		day = 2
	}
	require.Equal(t, midnight(day).Format(time.DateOnly), date)
	check := func() {
		page.sees("2 timers", "due from "+date+" 00:00:00", "1 schedule with 2 runs")
		require.Regexp(t, fmt.Sprintf(`^.*00:00:00.*sunrise%[1]d\s+for sunrise of day %[1]d.*\|.*23:59:59.*night%[1]d\s+for night of day %[1]d[^|]*\|.*09:00:00.*office · report%[1]d[^|]*$`, day),
			eval[string](page, `[...document.querySelectorAll(".due > tbody > tr:not(.detail)")].map((row) => row.innerText.replace(/\s+/g, " ")).join("|")`))
	}
	check()

	bar := fmt.Sprintf(`//details[@class="numbers"]//a[.=%q]`, midnight(day).Format("Mon 2006-01-02"))
	page.click(bar + `/ancestor::details/summary`)
	page.sees(date + "\t2\t2")
	page.click(bar)
	check()
}

func TestTimersShowTheirMessages(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	for key, body := range map[string]string{"markup": hostile, "long": "x" + strings.Repeat("€", 5000), "binary": "\xff\x00"} {
		_, err := s.timers.Schedule(t.Context(), s.pool, timer.Timer{
			Destination: destination, Key: key, Delay: time.Hour, Body: []byte(body), Headers: map[string]string{"h-" + key: "<script>" + key},
		})
		require.NoError(t, err)
	}
	page := s.get("timers?until=2h")
	contains(t, page, "3 timers", hostile, "h-long<script>long", "15,001 bytes", "€€…", "The body is not text")
	require.Less(t, strings.Count(page, "€"), 1000)
	for query, want := range map[string]string{
		"since=2h": "There are no timers in this period", "since=soon": `since "soon" is not a time`, "period=never": `period "never"`,
		"zone=Mars": `"Mars" is not a time zone`, "due=x": `due "x"`, "since=2h&until=1h": "must be later",
	} {
		contains(t, s.get("timers?"+query), want, "Key contains")
	}
}

func TestATimerMovesToNow(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	for _, typed := range []string{"now", " Now ", "0s"} {
		s.schedule(destination, "17")
		s.text(http.MethodPost, "timers", url.Values{"do": {"move"}, "destination": {destination}, "key": {"17"}, "due": {typed}})
		require.WithinDuration(t, time.Now(), s.list(destination)[0].Due, time.Hour, "%q", typed)
	}
}
