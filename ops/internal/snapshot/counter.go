package snapshot

import (
	"context"
	"errors"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A count that times out with less than minCountTime of the budget left says nothing about its queue.
const minCountTime = time.Second

// A counter counts a list of queues by AMQP, and records in a snapshot which of them do not answer.
type counter struct {
	client   *broker.Client
	session  *session.Session
	snapshot *Snapshot
	answers  map[string]amqp.Queue // by name; the other queues are asked singly
}

// newCounter asks for the queues together. It leaves out those that are likely to be missing or
// silent, because one such queue spoils the answers of the others.
func newCounter(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot, queues []string) *counter {
	c := &counter{client: client, session: sess, snapshot: s}
	if s.Depths.hasEnded() {
		return c
	}
	var unlistedLevels []string
	if !s.Ladders.hasListing || !client.Format.Prefixed {
		unlistedLevels = broker.LevelsOf(client.Ladder)
	}
	mayFail := func(name string) bool {
		isExpected := s.Queue[name].Name != "" || s.isListed(name) || slices.Contains(unlistedLevels, name)
		isRisky := !entry.CanLookFor(name, client.VHost)
		return !isExpected || isRisky || s.IsUnavailable(name) || s.IsDown(s.Queue[name])
	}
	// If the budget ends the batch, so little of it is left that the next count is out of time.
	left := deadline.Remaining(ctx)
	ctx, cancel := context.WithTimeout(ctx, max(left-minCountTime, left/2))
	defer cancel()
	c.answers = broker.CountAll(ctx, sess, slices.DeleteFunc(slices.Clone(queues), mayFail))
	return c
}

// count returns a queue's message and consumer counts, or ErrUncounted. RabbitMQ reports 0 messages
// for a quorum queue that does not answer, so a doubtful 0 also gives ErrUncounted.
func (c *counter) count(ctx context.Context, queue string) (amqp.Queue, error) {
	depths := &c.snapshot.Depths
	state, err := c.countWithTimeout(ctx, queue)
	if err == nil && state.Messages == 0 && c.snapshot.mayHideMessages(queue) {
		err = broker.ErrUncounted
	}
	if err == nil && state.Consumers > 0 {
		depths.WithConsumers = append(depths.WithConsumers, queue)
	}
	if errors.Is(err, broker.ErrUncounted) && !slices.Contains(depths.Uncounted, queue) {
		depths.Uncounted = append(depths.Uncounted, queue)
	}
	return state, err
}

// countWithTimeout returns ErrUncounted if the queue has no leader or does not answer in time.
func (c *counter) countWithTimeout(ctx context.Context, queue string) (amqp.Queue, error) {
	depths := &c.snapshot.Depths
	quorum := c.snapshot.Quorum[queue]
	lacksLeader := len(quorum.Members) > 0 && quorum.Leader == ""
	if depths.hasEnded() || lacksLeader {
		return amqp.Queue{}, broker.ErrUncounted
	}
	if state, ok := c.answers[queue]; ok {
		return state, nil
	}
	// A call to a classic queue on a frozen node blocks until the cluster drops that node. Wait
	// only half a DialTimeout, because the management API may already have cost a full DialTimeout.
	limited, cancel := context.WithTimeout(ctx, stepTimeout(ctx, c.client))
	defer cancel()
	if err := CheckLongName(limited, c.client, c.session, queue); err != nil {
		return amqp.Queue{}, err
	}
	for range broker.MaxCountAttempts {
		state, late, err := broker.DeclarePassively(limited, c.session, queue)
		if limited.Err() != nil && ctx.Err() == nil {
			break
		}
		if err != nil || !late || state.Messages > 0 {
			return state, err
		}
	}
	if depths.OutOfTime = deadline.Remaining(ctx) < minCountTime; !depths.OutOfTime {
		depths.TimedOut = append(depths.TimedOut, queue)
		depths.Aborted = len(depths.TimedOut) >= broker.MaxTimedOutQueues || limited.Err() != nil // the timeout ends the session
	}
	return amqp.Queue{}, broker.ErrUncounted
}
