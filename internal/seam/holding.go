package seam

import "fmt"

// BrokerHolds reports whether a ladder may try holding queues in a virtual host of a broker.
// Package brokertest replaces it, to run tests with and without them on any version.
var BrokerHolds = func(version, _, _ string) bool { return VersionHolds(version) }

// VersionHolds reports whether a version of RabbitMQ is 4.4 or later.
func VersionHolds(version string) bool {
	var major, minor int
	_, _ = fmt.Sscanf(version, "%d.%d", &major, &minor) // an unknown version counts as 0.0
	return major > 4 || major == 4 && minor >= 4
}

var (
	// OffersHolding reports whether a ladder and the broker's version allow holding queues.
	//
	//	func(*ladder.Ladder, *session.Session) bool
	OffersHolding any

	// AwaitHolding waits until a publisher has tested its connection. It returns nil if the
	// publisher uses holding queues, and otherwise the reason. Publishers and consumers with the
	// same ladder, Connection and Passive have the same result.
	//
	//	func(context.Context, *ladder.Publisher) error
	AwaitHolding any

	// WithoutHolding returns a copy of a ladder that has no holding queues.
	//
	//	func(*ladder.Ladder) *ladder.Ladder
	WithoutHolding any

	// NewLevelPublisher is like ladder.NewPublisher, but the publisher never uses holding queues.
	//
	//	func(*ladder.Ladder, ladder.PublisherConfig) (*ladder.Publisher, error)
	NewLevelPublisher any
)
