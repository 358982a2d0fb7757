package holding

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

// Objects are the parts of a ladder that a Prober uses.
type Objects struct {
	Name     string        // the ladder's name, such as "ladder.25x1s"
	Setup    session.Setup // declares the ladder
	Passive  bool          // the Prober must not declare the ladder's objects
	Quiet    bool          // the user has not asked for holding queues, and gets no warning
	Delivery string        // the delivery exchange

	// The test messages wait in EchoQueue and return through EchoExchange. If their sender is gone,
	// they end up in the queue LostEchoes.
	EchoQueue, EchoExchange, LostEchoes string
	// DeclareEcho returns the steps that declare the three objects above. DeclareHolding returns
	// the steps that declare the holding queues.
	DeclareEcho, DeclareHolding func(*amqp.Channel) []declare.Step

	// Those two functions declare this many queues, and these exchanges. DeclareExchanges returns
	// the steps that declare only the exchanges.
	Queues           int
	Exchanges        []string
	DeclareExchanges func(*amqp.Channel) []declare.Step
}

// probe returns nil if the holding queues work. It declares them only after a successful echo,
// which shows that the cluster obeys the delivery time header. The caller must close s afterwards,
// which deletes the temporary queues.
func (l *Objects) probe(ctx context.Context, s *session.Session, mustDeclare bool) error {
	// Check that the ladder still exists. If it was deleted except for its holding queues, those
	// would accept messages that cannot be delivered.
	if err := s.PipelineBestEffort(ctx, declare.ExchangeExistsRequest(l.Delivery)); err != nil {
		return err
	}
	if !mustDeclare {
		return s.DoBestEffort(ctx, func(ch *amqp.Channel) error { return l.sendEcho(ctx, ch) })
	}
	if err := l.CheckRoom(ctx, s); err != nil {
		return err
	}
	return s.DoBestEffort(ctx, func(ch *amqp.Channel) error {
		if err := declare.RunToEnd(ctx, l.DeclareEcho(ch)); err != nil {
			return err
		}
		if err := l.sendEcho(ctx, ch); err != nil {
			return err
		}
		return declare.RunToEnd(ctx, l.DeclareHolding(ch))
	})
}

// CheckRoom returns an error unless the objects were declared before, or the broker's limits allow
// them all. A part of them would be useless, and would take room that the user's objects need. The
// session must have a connection of its own, which the broker may close.
func (l *Objects) CheckRoom(ctx context.Context, s *session.Session) error {
	err := session.Explain(s.PipelineBestEffort(ctx, declare.QueueExistsRequest(l.EchoQueue)))
	if !errors.Is(err, session.ErrMissing) {
		return err
	}
	if err := s.DoBestEffort(ctx, func(ch *amqp.Channel) error { return l.checkRoomForQueues(ctx, ch) }); err != nil {
		return err
	}
	err = s.DoBestEffort(ctx, func(ch *amqp.Channel) error { return declare.RunToEnd(ctx, l.DeclareExchanges(ch)) })
	if session.AtLimit(err) {
		_ = s.PipelineBestEffort(ctx, l.deleteUnusedExchanges()...) // the limit's error matters more
	}
	return err
}

// checkRoomForQueues declares temporary queues, because AMQP can't read the limit, and because
// deleting a new quorum queue can stop dead-lettering on its node. An echo needs one more queue.
func (l *Objects) checkRoomForQueues(ctx context.Context, ch *amqp.Channel) error {
	var declarations, deletions []declare.Step
	for range l.Queues + 1 {
		queue := l.temporaryQueue(rand.Text())
		declarations = append(declarations, declareTemporary(ch, queue))
		deletions = append(deletions, deleteTemporary(ch, queue))
	}
	return declare.RunToEnd(ctx, append(declarations, deletions...))
}

func (l *Objects) deleteUnusedExchanges() (requests []session.Request) {
	for _, name := range l.Exchanges {
		requests = append(requests, func(ch *amqp.Channel, noWait bool) error { return ch.ExchangeDelete(name, true, noWait) })
	}
	return requests
}

// IsLastingRefusal reports whether err comes from a permission, a limit or a ban on classic queues.
func IsLastingRefusal(err error) bool {
	return errors.Is(session.Explain(err), session.ErrAccessRefused) || session.AtLimit(err) || session.BreaksSession(err)
}

func (l *Objects) temporaryQueue(key string) string {
	return wire.Truncate(l.EchoExchange+"-"+key, table.MaxShortString)
}

func declareTemporary(ch *amqp.Channel, queue string) declare.Step {
	return declare.NewStep("declare queue "+queue, func() error {
		arguments := amqp.Table{"x-queue-type": "classic", "x-expires": time.Minute.Milliseconds()}
		_, err := ch.QueueDeclare(queue, false, true, true, false, arguments)
		return err
	})
}

func deleteTemporary(ch *amqp.Channel, queue string) declare.Step {
	return declare.NewStep("delete queue "+queue, func() error {
		_, err := ch.QueueDelete(queue, false, false, false)
		return err
	})
}
