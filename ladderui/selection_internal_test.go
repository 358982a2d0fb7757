package ladderui

import (
	"fmt"
	"html/template"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestDeadLettersAreShownAsTheyAreSelected(t *testing.T) {
	t.Parallel()
	died := time.Unix(1_800_000_000, 0)
	match := func(reason string) (message, bool) {
		return selection{filter: ops.Filter{Since: died, Except: "rejected"}}.matchFailed(&ladder.Delivery{
			Timestamp: died.Add(-time.Hour),
			Deaths:    []ladder.Death{{Queue: "mailer", Reason: reason, Count: 1, Time: died}},
		})
	}
	expired, selected := match("expired")
	assert.True(t, selected)
	assert.Equal(t, died, expired.First)
	assert.Equal(t, died, expired.Last)
	rejected, selected := match("rejected")
	assert.False(t, selected)
	assert.NotEqual(t, expired.Key, rejected.Key, "a button for one must not delete the other")
}

// zoneAtNoon returns a zone in which it is between 12:00 and 13:00, and today's date there.
func zoneAtNoon(t *testing.T) (name, today string) {
	t.Helper()
	now := time.Now().UTC()
	name = fmt.Sprintf("Etc/GMT%+d", now.Hour()-12)
	zone, err := time.LoadLocation(name)
	require.NoError(t, err)
	return name, now.In(zone).Format(time.DateOnly)
}

func requestFor(t *testing.T, link template.URL) *request {
	t.Helper()
	return &request{Request: httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/"+string(link), nil)}
}

func TestLinksOfMessagesHaveFullTimes(t *testing.T) {
	t.Parallel()
	zone, today := zoneAtNoon(t)
	listed, err := parseSelection(requestFor(t, pageURL("messages", "since", "9:06 am", "until", "now", "zone", zone)))
	require.NoError(t, err)
	assert.Contains(t, listed.Since, today+" 09:06:00 ")
	assert.Contains(t, listed.Until, today+" 1")

	dropped, err := parseSelection(requestFor(t, listed.Link("confirm")))
	require.NoError(t, err)
	assert.WithinDuration(t, listed.filter.Since, dropped.filter.Since, 0)
	assert.WithinDuration(t, listed.filter.Until, dropped.filter.Until, 0)

	for want, link := range map[string]template.URL{
		`until "18:00" has not come yet`:              pageURL("messages", "until", "18:00", "zone", zone),
		`until "9:00" must be later than since "now"`: pageURL("messages", "since", "now", "until", "9:00", "zone", zone),
	} {
		_, err = parseSelection(requestFor(t, link))
		require.ErrorContains(t, err, want)
	}
}

func TestLinksOfTimersHaveFullTimes(t *testing.T) {
	t.Parallel()
	zone, today := zoneAtNoon(t)
	open := func(link template.URL) *timerPage {
		r := requestFor(t, link)
		page := &timerPage{listing: newListing(r, "timers")}
		_, err := page.selectPeriod(r.FormValue("period"))
		require.NoError(t, err)
		return page
	}
	first := open(pageURL("timers", "since", "now", "until", "18:00", "zone", zone))
	assert.Contains(t, first.Since, today+" 1")
	assert.Contains(t, first.Until, today+" 18:00:00 ")
	next := open(first.Link())
	assert.WithinDuration(t, first.Filter.Since, next.Filter.Since, 0)
	assert.WithinDuration(t, first.Filter.Until, next.Filter.Until, 0)

	nextHour := open(open("timers?period=hour").Link())
	assert.Equal(t, "1h", nextHour.Until)
	assert.True(t, nextHour.Periods[1].Current)
}
