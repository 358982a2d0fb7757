package seam

// IsTemporary reports whether AMQP shows that a queue is auto-delete, expires or is not durable.
//
//	func(context.Context, *session.Session, string) bool
var IsTemporary any

// SetPauseInterval sets how often a consumer looks for a pause. Tests call it before Run.
//
//	func(*ladder.Consumer, time.Duration)
var SetPauseInterval any
