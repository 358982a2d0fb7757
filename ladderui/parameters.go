package ladderui

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// isOn parses a boolean URL parameter. Unknown values count as true.
func isOn(value string) bool {
	return !slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(strings.TrimSpace(value)))
}

// checkParameters returns an error for the first URL parameter that the page would silently ignore
// because it is invalid or repeated. The page shows the error above its content.
func checkParameters(query url.Values, page string) error {
	for _, name := range slices.Sorted(maps.Keys(query)) {
		values := query[name]
		switch value := values[0]; {
		case name != "id" && len(slices.Compact(slices.Clone(values))) > 1:
			return fmt.Errorf("the address has %.100q more than once: only the first value counts", name)
		case value == "":
		case name == "period" && page != "timers" && !slices.ContainsFunc(periods[:], func(p period) bool { return p.Name == value }):
			return fmt.Errorf("period %.100q: must be 10m, hour, day or week, so the page shows the last hour", value)
		case name == "page":
			if _, err := strconv.ParseUint(value, 10, 16); err != nil {
				return fmt.Errorf("page %.100q: must be a number from 0 to %d, so this is the first page", value, maxNotePages-1)
			}
		}
	}
	return nil
}
