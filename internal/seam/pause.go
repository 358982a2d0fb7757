package seam

// IsTemporary reports whether a queue is auto-delete, expires or is not durable, if AMQP shows that.
//
//	func(context.Context, *session.Session, string) (temporary, known bool)
var IsTemporary any

// SetPauseInterval sets how often a consumer looks for a pause, and SetLongestHold how long it holds
// acknowledgements back then. Tests call them before Run.
//
//	func(*ladder.Consumer, time.Duration)
var SetPauseInterval, SetLongestHold any
