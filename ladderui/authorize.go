package ladderui

import (
	"net/http"
	"path"
	"strings"
)

// allowsPage asks Authorize whether the user of a request may load another page. The address is
// relative, as in a link. A route calls allowsPage before it shows another page's data.
func (h *handler) allowsPage(r *request, address string) bool {
	if h.Authorize == nil {
		return true
	}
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
