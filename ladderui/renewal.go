package ladderui

import (
	"html/template"
	"net/http"
)

// This file serves the route "waiting", from which an open page renews itself. The parameter "of"
// says what the page wants. The route reads no messages.

// renewedPages maps a value of "of" to a page that is renewed as a whole. The other pages ask for
// "menu".
var renewedPages = map[string]string{"overview": "", "queue": "queue", "findings": "findings"}

// A notice is the last part of a page, and of each answer of the route "waiting".
type notice struct {
	Refresh       template.URL // the address of the page's renewals
	Err           error        // why a renewal has failed
	HasNewVersion bool
}

// renewalURL returns the address from which a page renews itself. It is never the page's own
// address, because a server of an earlier release would answer that by reading queues.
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
	Dashboard   *dashboard // only for pages of earlier releases
}

// serveLiveParts renews the menu and the table of levels. A page of an earlier release sends no
// parameter "of". If it has a dashboard, it sends "period", and gets the dashboard's parts too.
// Only such a page needs the attributes data-live and data-cells in overview.html.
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
		Notice:      notice{HasNewVersion: !r.Form.Has("of")},
		Links:       h.navLinks(report, waitForExtras()),
		Waiting:     h.summarizeWaiting(report),
	}
	onlyQueue := r.FormValue("name")
	page := ""
	if onlyQueue != "" {
		page = "queue"
	}
	if r.Form.Has("period") && h.allowsPage(r, page+"?"+r.Form.Encode()) {
		parts.Dashboard = h.newDashboard(r, report, waitForExtras, onlyQueue)
	}
	_, _ = w.Write(render("live", parts))
}
