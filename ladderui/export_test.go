package ladderui

import (
	"maps"
	"net/http"
	"slices"
)

// Stop ends the work that the requests of a page have left in the background.
func Stop(page http.Handler) {
	if h, ok := page.(*handler); ok {
		h.background.stop()
	}
}

// PageNames returns the last segment of each page's path.
func PageNames() []string { return slices.Sorted(maps.Keys(pages)) }
