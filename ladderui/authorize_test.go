package ladderui_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderui"
)

// docs: begin

// allowPages returns an Authorize function that allows only the named pages.
func allowPages(names ...string) func(*http.Request) bool {
	neededByAll := []string{"page.css", "page.js", "waiting"}
	return func(r *http.Request) bool {
		name := path.Base(r.URL.Path)
		// Each path that ends with a slash shows the overview, but path.Base ignores that slash.
		// The overview's path is empty if http.StripPrefix has removed all of it.
		if strings.HasSuffix(r.URL.Path, "/") || r.URL.Path == "" {
			name = "overview"
		}
		return slices.Contains(names, name) || slices.Contains(neededByAll, name)
	}
}

// docs: end

func TestAllowOnlyListedPages(t *testing.T) {
	t.Parallel()
	unlisted := []string{
		"queue", "retrying", "failed", "parked", "history", "messages", "confirm", "message", "timers", "prefix", "add",
		"schedules", "find", "findings", "messages.csv", "retrying.csv", "history.csv", "a-later-page",
		"explain/messages", "explain%2Fmessages", "messages?next=/explain", "messages?next=/",
		"waiting?of=findings", "waiting?of=queue&name=mailer",
	}
	overview := []string{"", "explain/", "explain%2F", "page.css/", "waiting/", "messages/"}
	for listed, c := range map[string]struct{ allowed, refused []string }{
		"explain":  {allowed: []string{"explain", "explain?delay=1h"}, refused: overview},
		"overview": {allowed: overview, refused: []string{"explain"}},
	} {
		page, err := ladderui.New(ladderui.Config{Operator: unreachable(t, ladder.Config{}), Authorize: allowPages(listed)})
		require.NoError(t, err)
		t.Cleanup(func() { ladderui.Stop(page) })
		for _, stripped := range []string{"", "/admin/ladder", "/admin/ladder/"} {
			status := func(address string) int {
				answer := httptest.NewRecorder()
				request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/admin/ladder/"+address, nil)
				http.StripPrefix(stripped, page).ServeHTTP(answer, request)
				return answer.Code
			}
			for _, address := range slices.Concat(c.allowed, []string{"page.css", "page.js"}) {
				assert.Equal(t, http.StatusOK, status(address), "%q with %s listed and %q stripped", address, listed, stripped)
			}
			for _, address := range slices.Concat(c.refused, unlisted) {
				assert.Equal(t, http.StatusForbidden, status(address), "%q with %s listed and %q stripped", address, listed, stripped)
			}
		}
	}
}

// The reference names these pages as an example, and says that they show no bodies and headers.
func TestPagesWithoutBodies(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(c *ladderui.Config) { c.Authorize = allowPages("overview", "queue", "findings", "explain") })
	s.fail("smtp: connection refused", "confidential body")
	s.store(queue, 1, func(_ int, m *amqp.Publishing) { m.Headers["token"] = "confidential header" })
	s.reasons("smtp: connection refused")
	for _, address := range []string{"", "queue?name=mailer", "findings", "explain", "waiting", "waiting?of=overview"} {
		status, text := s.ask(http.MethodGet, address, nil)
		assert.Equal(t, http.StatusOK, status, address)
		assert.NotContains(t, text, "confidential", address)
	}
}

// Only the page "message" and the download show headers.
func TestNoSearchConfirmsAHiddenHeader(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(c *ladderui.Config) { c.Authorize = allowPages("messages", "confirm", "find") })
	s.store(queue, 1, func(_ int, m *amqp.Publishing) { m.Headers["token"] = "confidential" })
	assert.NotContains(t, s.await("messages?queue=mailer.failed&search=+", "id-0"), "confidential")
	searches := []string{
		"messages?queue=mailer.failed&search=confidential",
		"messages?queue=mailer.failed&except=confidential",
		"confirm?queue=mailer.failed&do=drop&search=confidential",
	}
	for _, address := range searches {
		status, text := s.ask(http.MethodGet, address, nil)
		assert.Equal(t, http.StatusForbidden, status, address)
		contains(t, plainly(text), `does not allow you the page "message"`)
	}
	status, _ := s.ask(http.MethodPost, "confirm?queue=mailer.failed&do=drop", url.Values{"search": {"confidential"}})
	assert.Equal(t, http.StatusForbidden, status)
	contains(t, plainly(s.get("find?text=confidential")), "Nothing was found, but", `does not allow you the page "message"`)

	s.serve(s.operator, func(c *ladderui.Config) { c.Authorize = allowPages("messages", "message", "confirm", "find") })
	for _, address := range searches {
		status, _ := s.ask(http.MethodGet, address, nil)
		assert.Equal(t, http.StatusOK, status, address)
	}
	contains(t, s.get("find?text=confidential"), "1 failed in mailer")
}

func TestAListOfTimersConfirmsNoKeyOfAnotherDestination(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule("reminders", "ada:trial")
	s.schedule("dunning", "ada:debt") // due later
	for _, key := range []string{"ada:debt", "bob:debt"} {
		contains(t, s.get("timers?destination=reminders&from=dunning&after="+key), "ada:trial")
	}
}
