package broker

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
)

// ReplayExchanges manages temporary exchanges that deliver replayed messages with their original
// routing key. Publishing through the default exchange would change the key to the queue's name. If
// the message were dead-lettered later, the new key might match no binding.
type ReplayExchanges struct {
	Client    *Client
	OnRefused func(queue string, err error) // is called if the user lacks a permission
	byQueue   map[string]string             // exchange names; "" if the broker has refused the exchange
}

// For returns a fanout exchange that is bound only to the given queue. The first call for a queue
// declares the exchange. For returns "" if the queue is missing or the user lacks a permission.
//
// A replay can't use the default exchange with the message's key as BCC, because that exchange
// would also deliver to a queue of that name.
func (e *ReplayExchanges) For(ctx context.Context, sess *session.Session, queue string) (string, error) {
	if name, known := e.byQueue[queue]; known || !entry.CanLookFor(queue, sess.VHost()) {
		return name, nil
	}
	if e.byQueue == nil {
		e.byQueue = map[string]string{}
	}
	name := e.Client.Ladder.String() + wire.ReplayInfix + rand.Text()[:10]
	e.byQueue[queue] = name
	err := session.Explain(sess.Do(ctx, func(ch *amqp.Channel) error {
		// The exchange is not auto-delete, because `ladder clean` can delete it while it is being
		// bound; see version.MayBreakExchanges.
		if err := ch.ExchangeDeclare(name, "fanout", true, false, false, false, nil); err != nil {
			return err
		}
		return ch.QueueBind(queue, "", name, false, nil)
	}))
	if !session.Refused(err) {
		return name, err
	}
	deleteExchange(ctx, sess, name)
	e.byQueue[queue] = ""
	if errors.Is(err, session.ErrAccessRefused) {
		e.OnRefused(queue, err)
	}
	return "", nil
}

// Close deletes the exchanges, even if ctx has ended.
func (e *ReplayExchanges) Close(ctx context.Context, sess *session.Session) {
	for _, name := range e.byQueue {
		if name != "" {
			deleteExchange(ctx, sess, name)
		}
	}
}

func deleteExchange(ctx context.Context, sess *session.Session, name string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	// A failure is harmless, because nothing publishes to a leftover exchange.
	_ = sess.Do(ctx, func(ch *amqp.Channel) error { return ch.ExchangeDelete(name, false, false) })
}
