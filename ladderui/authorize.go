package ladderui

import (
	"cmp"
	"context"
	"fmt"
	"html/template"
	"net/http"
	"path"
	"strings"
	"sync"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/safe"
)

// allowsPage asks Authorize whether the user of a request may load another page. The address is
// relative, as in a link. A route calls allowsPage before it shows another page's data.
func (h *handler) allowsPage(r *request, address string) bool {
	name, query, _ := strings.Cut(address, "?")
	requestedPath, _, _ := strings.Cut(r.RequestURI, "?")
	page := r.Clone(r.Context())
	page.Method = http.MethodGet
	page.RequestURI = directoryOf(requestedPath) + address
	page.URL.Path = directoryOf(r.URL.Path) + name
	page.URL.RawPath = ""
	page.URL.RawQuery = query
	page.Form = page.URL.Query()
	clear(page.PostForm)
	return h.Authorize(page)
}

// directoryOf returns a path up to and including its last slash.
func directoryOf(urlPath string) string {
	directory, _ := path.Split(urlPath)
	return directory
}

// A permitFunc returns an error if the user may not search a place.
type permitFunc func(overview.Place) error

// permitSearch returns a function that asks Authorize about the pages that show a place.
//
// The function runs in the search's goroutines. As in the request's own goroutine, the calls of
// Authorize do not overlap, and a panic is logged and does not end the service.
func (h *handler) permitSearch(r *request, text string) permitFunc {
	var mu sync.Mutex
	foreign := foreignParameters(r)
	return func(place overview.Place) error {
		mu.Lock()
		defer mu.Unlock()
		for _, page := range pagesThatShow(place, text) {
			if err := h.permitPage(r, string(page)+foreign); err != nil {
				return err
			}
		}
		return nil
	}
}

// pagesThatShow returns the pages that show what a search of the place reads.
func pagesThatShow(place overview.Place, text string) []template.URL {
	list := listURL(place, text)
	switch place.Kind {
	case overview.FailedMessages, overview.ParkedMessages, overview.StoppedMessages:
		return []template.URL{list, matchURL(place.Name, text)} // the list shows no headers
	default:
		return []template.URL{list}
	}
}

// permitPage returns why a search must leave out what a page shows, or nil.
func (h *handler) permitPage(r *request, address string) error {
	if err := context.Cause(r.Context()); err != nil {
		return err
	}
	name, _, _ := strings.Cut(address, "?")
	var isAllowed bool
	ask := func() error {
		isAllowed = h.allowsPage(r, address)
		return nil
	}
	if safe.Work(h.logger, "Authorize", ask, "page", name) != nil {
		return fmt.Errorf("not searched, because Authorize panicked at the page %q", name)
	}
	if !isAllowed {
		return fmt.Errorf("not searched, because Authorize does not allow you the page %q", name)
	}
	return nil
}

const searchNotAllowed = `You cannot search this queue for a text, because a search also reads headers, ` +
	`and Authorize does not allow you the page "message", which shows them. Go back, and leave the text out.`

// allowsTextFilter reports whether the user may use the request's filter on the named page. A list
// and a confirmation show no headers, but their counts would tell whether a header has a text.
func (h *handler) allowsTextFilter(r *request, name string) bool {
	if name != "messages" && name != "confirm" {
		return true
	}
	text := cmp.Or(strings.TrimSpace(r.FormValue("search")), strings.TrimSpace(r.FormValue("except")))
	if text == "" {
		return true
	}
	return h.allowsPage(r, string(matchURL(r.FormValue("queue"), text))+foreignParameters(r))
}

// listParameters are the parameters that narrow a list. A search ignores them, so Authorize must not
// see those that a user has added to the search's address.
var listParameters = []string{
	"after", "all", "destination", "due", "except", "expired", "for-key", "from", "group", "id", "only",
	"page", "period", "queue", "search", "since", "stopped", "unsendable", "until", "zone",
}

// foreignParameters returns the parameters of a search that are not ours, such as a login's token.
// The result is empty, or begins with "&".
func foreignParameters(r *request) string {
	query := r.URL.Query()
	query.Del("text")
	for _, name := range listParameters {
		query.Del(name)
	}
	if len(query) == 0 {
		return ""
	}
	return "&" + query.Encode()
}
