package seam

// IsTemporary reports whether AMQP shows that a queue is auto-delete, expires or is not durable.
//
//	func(context.Context, *session.Session, string) bool
var IsTemporary any
