package holding

import (
	"github.com/rabbitladder/ladder/internal/session"
)

// A Ladder is the part of *ladder.Ladder that Supported uses.
type Ladder interface {
	String() string
	HoldingQueues() []string
}

// Supported reports whether a ladder and the broker's version allow holding queues.
func Offered(l Ladder, s *session.Session) bool {
	return len(l.HoldingQueues()) > 0 && s.MayHold(l.String())
}
