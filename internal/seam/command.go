package seam

// CommandFlags returns the flags of cmd/ladder that select a *ladder.Ladder.
var CommandFlags func(l any) string

// IsStream reports whether a queue is a stream, if the user may read it.
//
//	func(context.Context, *session.Session, string) bool
var IsStream any
