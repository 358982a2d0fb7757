package broker

import (
	"fmt"
	"slices"
	"strings"
)

// MissingFrom returns the elements of the second list that are missing from the first.
func MissingFrom(exclude, all []string) []string {
	sorted := slices.Sorted(slices.Values(exclude))
	return slices.DeleteFunc(slices.Clone(all), func(name string) bool {
		_, found := slices.BinarySearch(sorted, name)
		return found
	})
}

// Abbreviate sorts names and formats them as "a, b, c and 2 more".
func Abbreviate(all []string) string {
	all = slices.Sorted(slices.Values(all))
	const maxShown = 3
	if len(all) <= maxShown {
		return strings.Join(all, ", ")
	}
	return strings.Join(all[:maxShown], ", ") + fmt.Sprintf(" and %d more", len(all)-maxShown)
}
