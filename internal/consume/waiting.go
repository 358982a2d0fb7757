package consume

import (
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
)

// Some refusals end when another program acts. The errors in this file replace them, so that they
// neither end a Subscriber nor suggest a repair.

// replaceTransientRefusal returns the reason to wait if a refusal is one, and otherwise err.
func (c *Subscriber) replaceTransientRefusal(err error) error {
	refused, ok := errors.AsType[*amqp.Error](err)
	switch {
	case !ok:
		return err
	// The text ends with "in exclusive use", unless the broker has cut it. A refusal for lack of
	// permission has "access to" before the queue.
	case refused.Code == amqp.AccessRefused && strings.HasPrefix(refused.Reason, "ACCESS_REFUSED - queue '"):
		c.closeBound()
		return fmt.Errorf("queue %s has an exclusive consumer: waiting for it to end", c.config.Queue)
	case errors.Is(err, session.ErrMissing) && strings.HasPrefix(refused.Reason, "NOT_FOUND - no queue") && c.config.IsForeign():
		return declare.QueueGoneError(c.config.Queue)
	}
	return err
}

// Bound returns a channel that is closed with that of Ready, or earlier if the queue is bound and
// only an exclusive consumer is in the way.
func (c *Subscriber) Bound() <-chan struct{} { return c.bound }
