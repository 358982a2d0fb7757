package ladderui_test

import (
	"net/http"
	"sync/atomic"
)

// newCountingGateway returns a gateway, and the number of POST requests that have reached it.
func (s *site) newCountingGateway() (*gateway, *atomic.Int64) {
	posts := new(atomic.Int64)
	g := s.newGateway()
	g.use(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			posts.Add(1)
		}
		s.server.Config.Handler.ServeHTTP(w, r)
	})
	return g, posts
}

// watchForms is an expression that makes a page note if it begins to post a form. The count of a
// gateway can miss such a form, because the next click cancels a request that has not left yet.
const watchForms = `addEventListener("submit", ({ submitter, target }) => {
	const method = submitter?.formMethod || target.method;
	if (method === "post") sessionStorage.hasPosted = true;
}), true`

// hasPosted is an expression for the note of watchForms, which outlasts the page.
const hasPosted = `"hasPosted" in sessionStorage`
