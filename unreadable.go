package ladder

import (
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
)

// checkReadable returns a permanent error if the session has removed headers that amqp091-go cannot
// parse. The message is then incomplete, so the handler must not get it.
func (w *worker) checkReadable(headers amqp.Table) error {
	what, cut := session.Cut(headers)
	if !cut {
		return nil
	}
	err := fmt.Errorf("%s%s; %w: it goes to the failed queue unhandled: repair its publisher, then send it again or run `%s`",
		wire.CutReason, what, ErrInvalidMessage, w.failedCommand("replay --incomplete"))
	return Permanent(err)
}
