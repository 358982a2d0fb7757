package wire

import (
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/session"
)

// CutReason begins the failure's reason of a message that a consumer has stored without its
// unreadable headers. It is part of the wire contract.
const CutReason = "ladder: unreadable headers were cut: "

// CheckWhole returns an error if a message would be republished without some of its headers, unless
// the operator has accepted that. reason is that of the message's failure. A message that goes
// through the ladder keeps its reason, so it still says what it lacks.
func (m *Republished) CheckWhole(reason string) error {
	what, cut := session.Cut(m.Delivery.Headers)
	switch {
	case m.Incomplete:
		return nil
	case cut && m.Way == ToQueue:
		return fmt.Errorf("%w: %s would lose headers that cannot be read: %s; `ladder failed replay --incomplete` sends it without them",
			confirm.ErrInvalidMessage, Named(m.Delivery.MessageId), what)
	case cut:
		return fmt.Errorf("%w: it would lose headers that cannot be read: %s", confirm.ErrInvalidMessage, what)
	case m.Way == ToQueue && strings.HasPrefix(reason, CutReason):
		return fmt.Errorf("%w: %s lacks headers that could not be read; `ladder failed replay --incomplete` sends it without them",
			confirm.ErrInvalidMessage, Named(m.Delivery.MessageId))
	}
	return nil
}
