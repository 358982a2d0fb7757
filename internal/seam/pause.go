package seam

// IsTemporary reports whether a queue is auto-delete, expires or is not durable, if AMQP shows that.
//
//	func(context.Context, *session.Session, string) (temporary, known bool)
var IsTemporary any

// SetPauseInterval sets how often a consumer looks for a pause. Tests call it before Run.
//
//	func(*ladder.Consumer, time.Duration)
var SetPauseInterval any

// SetLongestHold is like SetPauseInterval, for how long a pausing consumer holds acknowledgements.
var SetLongestHold any
