package ladderui_test

import (
	"html"
	"net/http"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/timer"
)

func TestTimersShowTheirExchange(t *testing.T) {
	t.Parallel()
	s, stored := newTimerSite(t), timer.ToExchange("tracking", "parcel.<b>")
	s.schedule(stored, "p:1")
	s.claimed(stored, "p:2", 1, "-infinity")
	s.repeat(stored, "nightly")
	selected := "?destination=" + url.QueryEscape(stored)
	for _, path := range []string{
		"timers", "timers" + selected + "&search=none",
		"schedules", "schedules" + selected + "&search=none",
		"prefix" + selected + "&prefix=p:&action=cancel",
	} {
		_, page := s.ask(http.MethodGet, path, nil)
		assert.Contains(t, html.UnescapeString(page), `exchange tracking, routing key "parcel.<b>"`, path)
		assert.NotRegexp(t, `>[^<]*exchange\.#`, page, path)
	}
}
