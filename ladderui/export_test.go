package ladderui

import "net/http"

// Stop ends the work that the requests of a page have left in the background.
func Stop(page http.Handler) {
	if h, ok := page.(*handler); ok {
		h.background.stop()
	}
}
