package seam

import (
	"context"

	"github.com/rabbitladder/ladder/internal/session"
)

// An Intake binds a queue as a consumer does.
type Intake struct {
	// Prepare marks the queue as isolated if a consumer would. Call it before declaring the queue.
	Prepare func(ctx context.Context, on *session.Session, arguments map[string]any) error
	// Bind declares the queue's entry, and binds the retries and the destinations.
	Bind func(ctx context.Context, on *session.Session, destinations []string) error
	// Unbind removes destinations from the queue and from its entry.
	Unbind func(ctx context.Context, on *session.Session, destinations []string) error
	// LookForEntry returns nil if the queue has an entry.
	LookForEntry func(ctx context.Context, on *session.Session) error
}

var (
	// NewIntake returns the Intake of a queue.
	//
	//	func(*ladder.Ladder, string, *slog.Logger) Intake
	NewIntake any

	// EntryObjects returns the entry of a queue, or nothing if the ladder has no entries.
	//
	//	func(*ladder.Ladder, string) ladder.Topology
	EntryObjects any

	// DeclareEntry declares these objects, in a ladder that has entries.
	//
	//	func(*ladder.Ladder, context.Context, *session.Session, string) error
	DeclareEntry any

	// IsRetry reports whether a destination is that of a queue's retries.
	//
	//	func(string) bool
	IsRetry any
)
