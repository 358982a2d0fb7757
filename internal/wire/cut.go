package wire

import (
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/session"
)

// DroppedHeadersReason is the prefix of the failure reason when a consumer has moved a message to
// the failed queue without its unreadable headers. The text is stored in messages, so it must not
// change.
const CutReason = "ladder: unreadable headers were cut: "

// CheckComplete returns an error if a message would be republished without some of its original
// headers, unless AllowIncomplete is set. reason is the failure reason that is stored in the
// message. Headers that were dropped earlier matter only for ToQueue: with other targets the
// message keeps its reason, which still says what is missing.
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
