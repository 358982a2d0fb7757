// Package version compares versions of RabbitMQ, such as "4.3.6" or "4.4.0-rc.1".
//
// Before and AtLeast both return false for a version that cannot be parsed. Callers should choose
// the function for which false is the safe answer.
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

// SupportsDeliveryTime reports whether a version's quorum queues can delay individual messages.
func SupportsDeliveryTime(version string) bool { return AtLeast(version, 4, 4, 0) }

// NackSkipsDeliveryLimit reports whether, in the given version, requeuing a message with basic.nack
// does not count towards a quorum queue's delivery limit.
func NackSkipsDeliveryLimit(version string) bool { return AtLeast(version, 4, 3, 0) }

// HidesStoppedQueues reports whether a version's management API shows a quorum queue as running if
// the queue has stopped, but its node has not. From 3.13, the field "online" lists the nodes that
// run, and the health check for leaders exists only from 4.1.
func HidesStoppedQueues(version string) bool {
	return AtLeast(version, 3, 13, 0) && Before(version, 4, 1, 0)
}

// MayBreakExchanges reports whether a version may store a broken record if a binding from an
// auto-delete exchange meets the deletion of that exchange (rabbitmq-server#18393). The record keeps
// its virtual host from starting. The result is true for an unknown version.
func MayBreakExchanges(version string) bool {
	repairedIn43 := AtLeast(version, 4, 3, 9) && Before(version, 4, 4, 0)
	isSafe := Before(version, 4, 3, 6) || repairedIn43 || AtLeast(version, 4, 4, 2)
	return !isSafe
}

// parse returns the major, minor and patch number. A missing patch number is 0. parse does not
// allocate, because it runs for each publish.
func parse(version string) (numbers [3]int, known bool) {
	for i := range numbers {
		rest := strings.TrimLeft(version, "0123456789")
		if rest == version {
			return numbers, i == 2
		}
		numbers[i], _ = strconv.Atoi(version[:len(version)-len(rest)]) // returns MaxInt on overflow
		var more bool
		if version, more = strings.CutPrefix(rest, "."); !more {
			return numbers, i > 0
		}
	}
	return numbers, true
}
