package ladderui

import (
	"html/template"
	"net/http"
)

// This file serves the route "waiting", from which an open page renews itself. The parameter "of"
// says what the page wants. The route reads no messages. If the page read a queue in the
// background, its messages would be missing from the numbers of other requests.
//
// A renewal is drawn by the code that draws a load, because a list of watched counts always misses
// something. redraw.js matches elements by their id or data-key, so the items of a list need a key,
// and a button must have none.

// renewedPages maps a value of "of" to a page that is renewed as a whole. The other pages ask for
// "menu".
var renewedPages = map[string]string{"overview": "", "queue": "queue", "findings": "findings"}

// A notice is the last part of a page, and of each answer of the route "waiting".
type notice struct {
	Refresh template.URL // the address of the page's renewals
	Err     error        // why a renewal has failed
}

// renewalURL returns the address from which a page renews itself.
func renewalURL(r *request, name string) template.URL {
	for of, page := range renewedPages {
		if page == name {
			query := r.URL.Query()
			query.Set("of", of)
			return template.URL("waiting?" + query.Encode()) //nolint:gosec // G203: Encode escapes the query
		}
	}
	return pageURL("waiting", "of", "menu")
}

func (h *handler) serveRenewal(w http.ResponseWriter, r *request) {
	name, isWholePage := renewedPages[r.FormValue("of")]
	switch {
	case !isWholePage || r.isPost():
		h.serveLiveParts(w, r)
	case !h.allowsPage(r, name+"?"+r.Form.Encode()):
		httpError(w, http.StatusForbidden, notAllowed)
	default:
		r.isRenewal = true
		h.servePage(w, r, name)
	}
}

// liveParts are the parts that have the attribute data-live.
type liveParts struct {
	Environment environment
	Notice      notice
	Links       []navLink
	Waiting     waitingSummary
}

// serveLiveParts renews the menu and the table of levels.
func (h *handler) serveLiveParts(w http.ResponseWriter, r *request) {
	waitForExtras := h.startLoadingExtras(r.Context(), optionalDataTimeout)
	report, err := h.queueCounts(r.Context())
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = w.Write(render("news", notice{Err: err}))
		return
	}
	parts := liveParts{
		Environment: h.environment(),
		Links:       h.navLinks(report, h.recentFindingCount(), waitForExtras()),
		Waiting:     h.summarizeWaiting(report),
	}
	_, _ = w.Write(render("live", parts))
}
