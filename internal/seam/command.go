package seam

// CommandFlags returns the flags of cmd/ladder that select a *ladder.Ladder.
var CommandFlags func(l any) string
