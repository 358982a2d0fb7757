// Package wire checks, copies and measures messages, and keeps their headers clean. It does no I/O.
package wire

import (
	"strings"
	"unicode/utf8"
)

// HeaderDeliveryTime makes a quorum queue of RabbitMQ 4.4 hold a message until an instant: an
// int64, milliseconds since 1970 UTC.
const HeaderDeliveryTime = "x-opt-delivery-time"

// HeaderHandledIn is the queue of the handler that got a message's other headers. It is on the broker
// only if that handler has forwarded them.
const HeaderHandledIn = "ladder-handled-in"

// IsReserved reports whether only this library may set a header.
func IsReserved(key string) bool { return strings.HasPrefix(key, "ladder-") || key == HeaderOrigin }

// IsBrokerHeader reports whether a header is the broker's record of a message's history. Such
// headers must not be published again. RabbitMQ before 4.0 trusts an x-death header from a client,
// and drops the message as a cycle when it reaches a level that the header names. A delivery time
// would keep a message in a level beyond its wait.
func IsBrokerHeader(key string) bool {
	switch key {
	case "x-death", "x-delivery-count", "x-acquired-count", HeaderDeliveryTime:
		return true
	}
	return strings.HasPrefix(key, "x-first-death-") || strings.HasPrefix(key, "x-last-death-")
}

// Cut truncates s to at most n bytes of valid UTF-8. Other bytes are legal in a header, but many
// programs cannot show them.
func Cut(s string, n int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}
