package entry

import "strings"

// Short-lived queues share one entry queue. Package route shows how the objects that this file
// names are connected.

// SharedInfix follows the ladder's name in the names of the shared entry objects.
const SharedInfix = Infix + "-shared"

// SharedQueue names the shared entry queue. The exchange that routes from that queue to the
// short-lived queues has the same name.
func SharedQueue(ladder string) string { return ladder + SharedInfix }

// SharedInput names the exchange that routes to the [SharedQueue]. The name sorts after that of the
// SharedQueue, so that a broker with Mnesia restores the way out before the way in; see
// [Names.Fork].
func SharedInput(ladder string) string { return SharedQueue(ladder) + "-in" }

// Presence names the exchange that a short-lived queue has in place of a [Names.Splitter]. It
// routes all messages to the [SharedInput].
func (n Names) Presence() string { return SharedQueue(n.Ladder) + n.id }

// ParsePresence is the inverse of [Names.Presence].
func ParsePresence(ladder, exchange string) (Names, bool) {
	id, ok := strings.CutPrefix(exchange, SharedQueue(ladder))
	return Names{ladder, id}, ok && idRegexp.MatchString(id)
}

// IsServerNamed reports whether the broker has chosen a queue's name. No client can declare such a
// queue again once it is gone.
func IsServerNamed(queue string) bool { return strings.HasPrefix(queue, "amq.gen-") }
