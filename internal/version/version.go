// Package version compares versions of RabbitMQ, such as "4.3.6" or "4.4.0-rc.1".
//
// A version of an unknown form is neither before nor at least any other. Each caller chooses the
// function for which false is the safe answer.
package version

import (
	"slices"
	"strconv"
	"strings"
)

// Before reports whether a version is known to be older than major.minor.patch.
func Before(version string, major, minor, patch int) bool {
	numbers, known := parse(version)
	return known && slices.Compare(numbers[:], []int{major, minor, patch}) < 0
}

// AtLeast reports whether a version is known to be major.minor.patch or later.
func AtLeast(version string, major, minor, patch int) bool {
	numbers, known := parse(version)
	return known && slices.Compare(numbers[:], []int{major, minor, patch}) >= 0
}

// Holds reports whether the quorum queues of a version hold a message until its delivery time.
func Holds(version string) bool { return AtLeast(version, 4, 4, 0) }

// RequeuesFreely reports whether the quorum queues of a version requeue a message after basic.nack
// without counting that towards their delivery limit.
func RequeuesFreely(version string) bool { return AtLeast(version, 4, 3, 0) }

// parse returns the major, minor and patch number. A missing patch number is 0. It does not
// allocate, because each publish asks.
func parse(version string) (numbers [3]int, known bool) {
	for i := range numbers {
		rest := strings.TrimLeft(version, "0123456789")
		if rest == version {
			return numbers, i == 2
		}
		numbers[i], _ = strconv.Atoi(version[:len(version)-len(rest)]) // too large a number gives the largest
		var more bool
		if version, more = strings.CutPrefix(rest, "."); !more {
			return numbers, i > 0
		}
	}
	return numbers, true
}
