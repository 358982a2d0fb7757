package snapshot

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/holding"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Holding describes the ladder's holding queues. From RabbitMQ 4.4, these queues delay messages
// natively, and publishers can use them instead of the levels.
type Holding struct {
	Queues      []string        // the holding queues that exist
	Blocked     []string        // the holding queues whose ready messages did not drain
	HasConsumer map[string]bool // by queue
	// Supported is true if the ladder and the broker's version allow holding queues.
	Supported bool
	// FoundMissing is true if AMQP has shown that a holding queue does not exist.
	FoundMissing bool
	QueueLimit   *QueueLimit // nil if there is none, or if it is unknown
}

// A QueueLimit is a virtual host's limit of queues.
type QueueLimit struct {
	Max  int
	Used int
	// Needed is the number of further queues that holding needs: the missing ones, and the temporary
	// queue of a publisher's test.
	Needed int
}

// ReadQueueLimit sets s.Holding.QueueLimit. It ignores failed requests, because the limit only
// explains why holding queues are not in use.
func ReadQueueLimit(ctx context.Context, client *broker.Client, s *Snapshot) {
	if !s.UsedAPI || !s.Holding.Supported {
		return
	}
	ctx, cancel := deadline.Within(ctx, stepTimeout(ctx, client))
	defer cancel()
	limit, isLimited, err := client.Management.QueueLimit(ctx, client.VHost)
	if err != nil || !isLimited {
		return
	}
	existing, err := client.Management.Names(ctx, "queues", client.VHost, regexp.MustCompile("^"))
	if err != nil {
		return
	}
	exists := func(name string) bool { return slices.Contains(existing, name) }
	missing := slices.DeleteFunc(broker.QueueNames(client.Ladder.Holding()), exists)
	s.Holding.QueueLimit = &QueueLimit{Max: limit, Used: len(existing), Needed: len(missing) + 1}
}

// holdingTopology returns the holding queues with their exchanges and bindings. It omits the
// objects that publishers use to test for native delays. Those objects need no check, because
// publishers fall back to the levels if the test fails.
func holdingTopology(l *ladder.Ladder) ladder.Topology {
	t := l.Holding()
	names := l.HoldingQueues()
	t.Exchanges = slices.DeleteFunc(t.Exchanges, func(e ladder.Exchange) bool { return !slices.Contains(names, e.Name) })
	t.Queues = slices.DeleteFunc(t.Queues, func(q ladder.Queue) bool { return !slices.Contains(names, q.Name) })
	t.Bindings = slices.DeleteFunc(t.Bindings, func(b ladder.Binding) bool { return !slices.Contains(names, b.Source) })
	return t
}

// HeldMessages returns the number of messages in l's holding queues, according to the statistics.
func (s *Snapshot) HeldMessages(l *ladder.Ladder) (n int64) {
	names := l.HoldingQueues()
	for _, q := range s.Ladders.listed {
		if q.Messages != nil && slices.Contains(names, q.Name) {
			n += *q.Messages
		}
	}
	return n
}

// readHoldingDepths counts the ready messages and the consumers of the holding queues. Without the
// management API, it also finds out which holding queues exist.
func readHoldingDepths(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) error {
	if s.Ladders.hasListing {
		_, err := countHoldingQueues(ctx, client, sess, s, s.Holding.Queues...)
		return err
	}
	if !holding.Supported(client.Ladder, sess) {
		return nil
	}
	// The broker logs an error for each missing queue, so test two queues before trying them all.
	names := client.Ladder.HoldingQueues()
	found, err := countHoldingQueues(ctx, client, sess, s, names[0], names[len(names)-1])
	if len(found) == 0 {
		return err
	}
	s.Unchecked = append(s.Unchecked, "the arguments of the holding queues, and how many messages wait in them: this needs the management API")
	s.Holding.Queues, err = countHoldingQueues(ctx, client, sess, s, names...)
	return err
}

// countHoldingQueues counts messages and consumers by AMQP, and returns the queues that answered.
func countHoldingQueues(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot, names ...string) (found []string, err error) {
	// Before RabbitMQ 4.4, publishers do not use the holding queues, so a consumer does no harm.
	used := version.SupportsDeliveryTime(sess.Version()) || version.SupportsDeliveryTime(s.Broker.Version)
	counter := newCounter(ctx, client, sess, s, names)
	for _, name := range names {
		state, err := counter.count(ctx, name)
		switch refused, ok := broker.AsRefusal(err); {
		case err == nil:
			s.Depths.Ready[name] = int64(state.Messages)
			s.Holding.HasConsumer[name] = used && state.Consumers > 0
			found = append(found, name)
		case errors.Is(err, broker.ErrUncounted):
		case !ok || ctx.Err() != nil:
			return nil, broker.WrapError(ctx, "look into queue "+name, err)
		case refused.Code == amqp.NotFound:
			s.Holding.FoundMissing = true
		case s.Ladders.hasListing:
			s.Unchecked = append(s.Unchecked, "the depth of queue "+name+": "+refused.Reason)
		}
	}
	return found, nil
}

const (
	// findBlockedHolding samples the ready messages for about five seconds in total.
	readySamples  = 50
	readyInterval = 100 * time.Millisecond
)

// findBlockedHolding finds holding queues whose ready messages do not leave. A busy, healthy queue
// has ready messages too, so a queue counts as blocked only if its ready count never falls.
func findBlockedHolding(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) error {
	skip := func(name string) bool { return s.Depths.Ready[name] == 0 || s.IsUnavailable(name) }
	s.Holding.Blocked = slices.DeleteFunc(slices.Clone(s.Holding.Queues), skip)
	for i := 0; i < readySamples && len(s.Holding.Blocked) > 0; i++ {
		// Randomize the interval, or a periodic publisher could make all samples look the same.
		if err := await.Sleep(ctx, rand.N(2*readyInterval)); err != nil {
			return err
		}
		before := maps.Clone(s.Depths.Ready)
		found, err := countHoldingQueues(ctx, client, sess, s, s.Holding.Blocked...)
		if err != nil {
			return err
		}
		s.Holding.Blocked = slices.DeleteFunc(found, func(name string) bool { return s.Depths.Ready[name] < before[name] })
	}
	return nil
}

// ExistingHoldingTopology returns the part of holdingTopology that the management API showed.
// Missing objects are not a fault, because publishers then use the levels.
func (s *Snapshot) ExistingHoldingTopology(l *ladder.Ladder) ladder.Topology {
	t := holdingTopology(l)
	t.Exchanges = slices.DeleteFunc(t.Exchanges, func(e ladder.Exchange) bool { return s.Exchange[e.Name].Name == "" })
	t.Queues = slices.DeleteFunc(t.Queues, func(q ladder.Queue) bool { return s.Queue[q.Name].Name == "" })
	t.Bindings = slices.DeleteFunc(t.Bindings, func(want ladder.Binding) bool {
		return !slices.ContainsFunc(s.Bindings[want.Source], func(b management.Binding) bool { return BindingOf(b) == want })
	})
	return t
}
