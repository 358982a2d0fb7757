package consume

import (
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
)

// replaceTransientRefusal replaces two errors of the broker that only another program can resolve:
// the queue has an exclusive consumer, or its owner has yet to declare it. The new errors wrap
// nothing, so the Subscriber keeps retrying and its log suggests no repair. Other errors are
// returned unchanged.
func (c *Subscriber) replaceTransientRefusal(err error) error {
	refused, ok := errors.AsType[*amqp.Error](err)
	switch {
	case !ok:
		return err
	// Match the start of the text, because the broker may truncate the final "in exclusive use". A
	// missing permission has the same code, but its text has "access to" before "queue".
	case refused.Code == amqp.AccessRefused && strings.HasPrefix(refused.Reason, "ACCESS_REFUSED - queue '"):
		c.closeBound()
		return fmt.Errorf("queue %s has an exclusive consumer: waiting for it to end", c.config.Queue)
	case errors.Is(err, session.ErrMissing) && strings.HasPrefix(refused.Reason, "NOT_FOUND - no queue") && c.config.IsForeign():
		return declare.QueueGoneError(c.config.Queue)
	}
	return err
}

// Bound returns a channel that is closed when the Subscriber is ready, or earlier if the queue is
// bound but another, exclusive consumer prevents subscribing.
func (c *Subscriber) Bound() <-chan struct{} { return c.bound }
