package ops

import (
	"context"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// testParking tests that an unroutable message reaches the parking queue. A confirm without a
// return proves that, so the queue is not read. The message expires on arrival and needs no
// cleanup. The test uses a separate connection, because an alarm or a leaderless queue can block
// it.
func (c *canary) testParking(ctx context.Context) pathOutcome {
	ctx, cancel := context.WithTimeout(ctx, max(c.config.Tolerance, canaryStepTimeout))
	defer cancel()
	var v pathOutcome
	err := c.client.Connected(ctx, func(s *session.Session) error {
		return s.Call(ctx, func() (err error) {
			v, err = c.publishUnroutable(ctx, s.Channel)
			return err
		})
	})
	if v == (pathOutcome{}) {
		return outcomeOfStep("send a message to "+c.client.Ladder.ParkingQueue(), err)
	}
	return v
}

func (c *canary) publishUnroutable(ctx context.Context, ch *amqp.Channel) (pathOutcome, error) {
	l, queue := c.client.Ladder, c.client.Ladder.ParkingQueue()
	withoutPolicy := pathOutcome{PathSkipped, "ladders of other formats park only after `ladder parking policy --apply`"}
	state, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	switch {
	case broker.IsNotFound(err) && !c.client.Format.Parks:
		return withoutPolicy, nil
	case err != nil:
		return pathOutcome{}, err
	case state.Messages > 0: // a message expires only at the head of its queue
		return pathOutcome{PathSkipped, fmt.Sprintf("%s is not empty, and a test message would stay behind the others", queue)}, nil
	case state.Consumers > 0:
		return pathOutcome{PathSkipped, fmt.Sprintf("%s has a consumer, which would get the test message", queue)}, nil
	}
	route, err := l.Route(0, c.unboundDestination())
	if err != nil {
		return pathOutcome{}, err
	}
	returned, closed := ch.NotifyReturn(make(chan amqp.Return, 1)), ch.NotifyClose(make(chan *amqp.Error, 1))
	if err := ch.Confirm(false); err != nil {
		return pathOutcome{}, err
	}
	confirm, err := ch.PublishWithDeferredConfirm(l.DeliveryExchange(), route.Key, true, false, amqp.Publishing{Expiration: "0"})
	if err != nil {
		return pathOutcome{}, err
	}
	taken, err := confirm.WaitContext(ctx)
	switch {
	case err != nil:
		return pathOutcome{}, err
	case !taken && ch.IsClosed():
		if reason := <-closed; reason != nil {
			return pathOutcome{}, reason
		}
		return pathOutcome{}, amqp.ErrClosed
	case !taken:
		return pathOutcome{PathFailed, queue + " refused a message"}, nil
	case len(returned) == 0: // a return comes before the confirm
		return pathOutcome{PathPassed, "a message into the parking queue"}, nil
	case !c.client.Format.Parks:
		return withoutPolicy, nil
	}
	return pathOutcome{PathFailed, "a message that no queue is bound for did not reach " + queue}, nil
}
