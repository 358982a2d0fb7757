package seam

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
