package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/setting"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/backpressure"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// ErrNoRoom means that messages were not replayed because the target queue would drop or reject
// messages, or let them expire. Result.Errors has this error once for each queue and reason.
//
// A replay fills a queue to half of its max-length or max-length-bytes, which leaves room for other
// publishers. The replay then waits for the consumers, and gives up after 30 seconds without
// progress. The other half is used only if there is no consumer and all remaining messages fit.
// Messages that RabbitMQ itself delays in the queue count too, but only its statistics show them.
// So a queue with RabbitMQ's delayed retry gets at most half of its limit in 15 seconds.
//
// If the queue has a message TTL, a replay sends only a few messages at a time, and gives up if
// consumers take none within half of the TTL. Those few can expire. If such a queue has neither a
// consumer nor a dead-letter exchange, the replay sends nothing. A consumer does not count while it
// is unsubscribed because of [ladder.Unavailable] or a slow RateLimit.
//
// Only the management API shows a limit that a policy sets, so a replay fails without the API,
// unless Config.AllowUnseenPolicies is set. Without the API, it needs configure permission to find
// the queue's arguments, and sends small batches as fast as consumers take them. If there are no
// consumers, or they take nothing for five seconds, the replay continues as long as the queue grows
// by each batch.
// Result.Unseen names what could not be checked.
var ErrNoRoom = errors.New("ladder: the queue has no room")

// A replayer republishes failed, parked or stopped messages, as fast as their queues can take them.
type replayer struct {
	from         *Operator
	opts         readOptions
	publisher    *ladder.Publisher
	limiter      *backpressure.Limiter
	exchanges    broker.ReplayExchanges
	progress     func(Result) // can be nil
	failFast     bool         // stop at a publish error that is not the message's fault
	result       Result
	nacked       int // how many of the messages in result.Kept the broker has nacked
	reportedFull map[backpressure.FullError]bool
}

// A replayMessage is a message to republish, with the queues that it will be routed to.
type replayMessage struct {
	wire.Republished
	queues []string
	note   *journal.Note // replaces the usual note; can be nil
}

// withReplayer calls f with a replayer for the target operator's ladder, then closes the replayer.
func (o *Operator) withReplayer(ctx context.Context, to *Operator, opts readOptions, f func(*replayer) error) (result Result, err error) {
	if err := o.checkRate(); err != nil {
		return result, err
	}
	isReplay := to == o // a move fills only the other ladder's own queues
	if isReplay {
		if err := o.requireAPIForReplay(ctx); err != nil {
			return result, err
		}
	}
	p := &replayer{
		from: o,
		opts: opts,
		limiter: &backpressure.Limiter{
			Client:      &to.client,
			Rate:        o.replayRate,
			DryRun:      opts.dryRun,
			OnUnchecked: opts.onUnseen,

			AllowUnseenPolicies: o.config.AllowUnseenPolicies,
		},
		reportedFull: map[backpressure.FullError]bool{},
	}
	p.exchanges = broker.ReplayExchanges{Client: &to.client, OnRefused: func(queue string, err error) {
		p.limiter.ReportUnchecked("whether the dead-letter exchange of queue " + queue + " would route these messages, which got the queue's name as their key: " + err.Error())
	}}
	if p.publisher, err = to.openPublisher(ctx); err != nil {
		return result, err
	}
	defer func() { // deferred, because a user's callback can panic
		p.exchanges.Close(ctx, p.limiter.Session())
		publisherErr := p.publisher.Close(context.WithoutCancel(ctx))
		limiterErr := p.limiter.Close(context.WithoutCancel(ctx))
		err = errors.Join(err, publisherErr, limiterErr)
	}()
	err = f(p)
	p.result.Unseen = append(p.result.Unseen, p.limiter.Unchecked...)
	return p.result, err
}

func (o *Operator) checkRate() error {
	if o.replayRate == 0 {
		return nil
	}
	if o.replayRate < backpressure.MinRate || math.IsNaN(o.replayRate) || math.IsInf(o.replayRate, 0) {
		return fmt.Errorf("%w: rate %v: must be at least %v messages a second", ladder.ErrInvalidConfig, o.replayRate, backpressure.MinRate)
	}
	return nil
}

// queuesOf returns the queues whose room a message for the destination needs.
func (p *replayer) queuesOf(resolver *snapshot.Resolver, destination string) []string {
	queues, sure := resolver.Queues(destination)
	if exchange, ok := entry.ParseExchangeAddress(destination); ok {
		p.limiter.ReportUnchecked("the length limits of the queues behind exchange " + exchange)
	} else if !sure {
		p.limiter.ReportUnchecked("the length limits of queues whose bindings are unknown: this needs the management API, and no exchange of yours before the queue")
	}
	return queues
}

// replayQueue replays a queue's messages, except those for which prepare returns nil or an error.
func (p *replayer) replayQueue(ctx context.Context, queue string, prepare func(amqp.Delivery) (*replayMessage, error)) error {
	return p.from.readQueue(ctx, queue, p.opts, &p.result, func(r *reader.Reader) error {
		reading, cancel := withGracePeriod(ctx, replayGracePeriod)
		defer cancel()
		return r.Batches(reading, func(batch []amqp.Delivery) error {
			var outgoing []*replayMessage
			for _, raw := range batch {
				m, err := prepare(raw)
				if m != nil && p.opts.dryRun { // a real run makes this check when it publishes
					reason, _ := m.Delivery.Headers[ladder.HeaderFailureReason].(string)
					err = m.CheckComplete(reason)
				}
				switch {
				case err != nil:
					r.Keep(raw)
					p.result.addError(err)
				case m == nil:
					r.Keep(raw)
					p.result.Kept++
				default:
					m.ZeroPriority = session.HasZeroPriority(&raw)
					m.KeepUserID = !p.opts.dropUserIDs
					outgoing = append(outgoing, m)
				}
			}
			err := p.sendThrottled(ctx, r, outgoing)
			if p.progress != nil {
				p.progress(p.result)
			}
			return cmp.Or(err, ctx.Err())
		})
	})
}

const replayGracePeriod = 2 * time.Second

// withGracePeriod returns a context that ends some time after ctx. An interrupted replay or move
// would create duplicates if it abandoned the confirms and acknowledgements that are on their way.
func withGracePeriod(ctx context.Context, period time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		_ = await.Sleep(longer, period)
		cancel(context.Cause(ctx))
	})
	return longer, func() {
		stop()
		cancel(nil)
	}
}

func (p *replayer) sendThrottled(ctx context.Context, r *reader.Reader, outgoing []*replayMessage) error {
	loads := make([]backpressure.Load, len(outgoing))
	for i, m := range outgoing {
		loads[i] = backpressure.LoadOf(m.Delivery, m.queues)
	}
	for len(outgoing) > 0 && ctx.Err() == nil {
		n, err := p.limiter.Admit(ctx, loads, r.Remaining())
		if err == nil {
			unsent := p.result.Kept - p.nacked
			if err = p.send(ctx, r, outgoing[:n]); err == nil {
				err = p.afterSend(ctx, p.result.Kept-p.nacked-unsent)
			}
		} else {
			n = 1
			err = p.handleRefusal(r, outgoing[0], err)
		}
		if err != nil {
			return err
		}
		outgoing, loads = outgoing[n:], loads[n:]
	}
	return nil
}

// afterSend reports a sent batch to the limiter. For each queue that may have dropped messages of
// the batch, afterSend adds an error to the result.
func (p *replayer) afterSend(ctx context.Context, failed int) error {
	endangered, err := p.limiter.Sent(ctx, failed)
	for _, full := range endangered {
		p.reportedFull[full] = true
		p.result.Errors = append(p.result.Errors, fmt.Errorf("%w: %w", ErrNoRoom, full))
	}
	return err
}

// handleRefusal leaves a message in its queue if the limiter found the target full or missing. Any
// other error is returned, and ends the replay.
func (p *replayer) handleRefusal(r *reader.Reader, m *replayMessage, err error) error {
	full, isFull := errors.AsType[backpressure.FullError](err)
	switch {
	case isFull && p.reportedFull[full]:
		p.result.Kept++
	case isFull:
		p.reportedFull[full] = true
		p.result.addError(fmt.Errorf("%w: %w", ErrNoRoom, full))
	case errors.Is(err, ladder.ErrUnroutable):
		p.result.addError(p.explainUnroutable(err, m.Republished))
	default:
		return err
	}
	r.Keep(*m.Delivery)
	return nil
}

func (p *replayer) send(ctx context.Context, r *reader.Reader, outgoing []*replayMessage) error {
	messages := make([]wire.Republished, len(outgoing))
	for i, m := range outgoing {
		messages[i] = m.Republished
	}
	if p.opts.dryRun {
		for _, m := range messages {
			r.Keep(*m.Delivery)
		}
		p.result.Done += len(messages)
		return nil
	}
	for i, m := range messages {
		if m.Target == wire.ToQueue && needsReplayExchange(&m) {
			var err error
			if messages[i].Exchange, err = p.exchanges.For(ctx, p.limiter.Session(), m.Queue); err != nil {
				return err
			}
		}
	}
	ctx, cancel := withGracePeriod(ctx, replayGracePeriod)
	defer cancel()
	sent := time.Now() // taken first, so that the journal shows the replay before the handler's result
	errs := broker.Internals.Republish(ctx, p.publisher, r.Session, messages)
	defer p.recordSent(outgoing, errs, sent)
	for i, m := range messages {
		if m.Target == wire.ToQueue && errors.Is(errs[i], ladder.ErrInvalidMessage) && hasLargeHeaders(m.Delivery) {
			messages[i].Bare = true
			errs[i] = broker.Internals.Republish(ctx, p.publisher, r.Session, messages[i:i+1])[0]
		}
		if errors.Is(errs[i], ladder.ErrNacked) {
			// sendThrottled reports nacked messages to the limiter as sent. The limiter then
			// notices that the queue grew by less than the number sent.
			p.nacked++
		}
	}
	return p.settleAll(r, messages, errs)
}

func (p *replayer) recordSent(messages []*replayMessage, errs []error, sent time.Time) {
	for i, m := range messages {
		if errs[i] != nil {
			continue
		}
		queue := cmp.Or(m.Queue, p.from.client.Ladder.ParkingQueue())
		n := journal.Note{Queue: queue, Destination: m.Destination, ID: m.Delivery.MessageId}
		n.TimerKey, _ = m.Delivery.Headers[ladder.HeaderTimerKey].(string)
		if key, ok := m.Delivery.Headers[ladder.HeaderFailureKey].(string); ok {
			n.SetKey(key)
		}
		if m.note != nil {
			n = *m.note
		}
		n.Time = sent.UnixMilli()
		p.from.recorder.recordMessage(n)
	}
}

// needsReplayExchange reports whether a message needs its destination as its routing key, or its CC
// keys, for the dead-letter exchange of its queue. The default exchange would lose them.
func needsReplayExchange(m *wire.Republished) bool {
	origin, _ := wire.ParseOrigin(m.Delivery.Headers, m.Destination)
	if m.Delivery.RoutingKey != m.Destination {
		// A consumer can take the routing key for the destination, so no other key is kept.
		isKey := m.Destination != "" && len(m.Destination) <= table.MaxShortString && !entry.IsRetry(m.Destination)
		return !origin.Routed && isKey && m.Destination != m.Queue
	}
	losesKey := m.Delivery.Exchange != "" && m.Delivery.RoutingKey != m.Queue
	return losesKey || len(origin.CC) > 0 || m.Delivery.Headers["CC"] != nil
}

func (p *replayer) explainUnroutable(err error, m wire.Republished) error {
	switch {
	case !errors.Is(err, ladder.ErrUnroutable):
		return err
	case p.opts.replayTarget != "":
		return fmt.Errorf("%w: %s cannot go to queue %s, which does not exist", err, wire.DescribeMessage(m.Delivery.MessageId), m.Queue)
	}
	return fmt.Errorf("%w: %s failed in queue %s, which does not exist: start a consumer of that queue, and replay again, or replay with --to if it was renamed",
		err, wire.DescribeMessage(m.Delivery.MessageId), m.Queue)
}

// openPublisher opens a publisher that declares nothing. An unreachable broker is an error. The
// publisher avoids holding queues, because the canary tests the levels with it.
func (o *Operator) openPublisher(ctx context.Context) (*ladder.Publisher, error) {
	p, err := ladder.NewPublisher(broker.Internals.WithoutHolding(o.client.Ladder), ladder.PublisherConfig{
		Connection:      o.config.Connection,
		Passive:         true,
		Timeout:         setting.AsLimit(deadline.Limit(ctx)),
		MaxMessageBytes: math.MaxInt, // republish any size that the broker accepts
	})
	if err != nil {
		return nil, err
	}
	connecting, cancel := context.WithTimeout(ctx, time.Duration(len(o.client.Session.URLs))*o.client.Session.DialTimeout)
	defer cancel()
	if err := p.Ping(connecting); err != nil {
		_ = p.Close(connecting)
		return nil, broker.WithContextCause(ctx, err)
	}
	return p, nil
}

// settleAll acknowledges each message that was republished, and keeps the others in their queue. It
// returns a publish error that must end the replay.
func (p *replayer) settleAll(r *reader.Reader, sent []wire.Republished, errs []error) (failure error) {
	for i, err := range errs {
		m := &sent[i]
		switch {
		case err == nil:
			p.result.addDone(m)
			r.MarkRepublished(*m.Delivery)
			if err := m.Delivery.Ack(false); err != nil {
				return cmp.Or(failure, err)
			}
		case p.endsReplay(r, err):
			failure = err
		case m.Target == wire.ToQueue && !errors.Is(err, wire.ErrUserID):
			r.Keep(*m.Delivery)
			p.result.addError(p.explainUnroutable(err, *m))
		default:
			r.Keep(*m.Delivery)
			p.result.addError(describeUnsent(m, err))
		}
	}
	return failure
}

// endsReplay reports whether the next batch would fail too, given the error of a publish.
func (p *replayer) endsReplay(r *reader.Reader, err error) bool {
	lostOriginals := errors.Is(err, session.ErrDeliveriesLost) || r.Session.HasLostDeliveries()
	return lostOriginals || (p.failFast && !isMessageError(err))
}

// describeUnsent adds the message's name to the error of its publish.
func describeUnsent(m *wire.Republished, err error) error {
	if errors.Is(err, wire.ErrUserID) {
		return newUserIDError(m)
	}
	if exchange, ok := entry.ParseExchangeAddress(m.Destination); ok && errors.Is(err, ladder.ErrInvalidDestination) {
		err = fmt.Errorf("%w; the message is for exchange %s: keep its present ladder until it is delivered", err, exchange)
	}
	return fmt.Errorf("%s: %w", wire.DescribeMessage(m.Delivery.MessageId), err)
}

func isMessageError(err error) bool {
	return errors.Is(err, ladder.ErrInvalidMessage) || errors.Is(err, ladder.ErrMessageTooLarge) ||
		errors.Is(err, ladder.ErrDelayTooLong) || errors.Is(err, ladder.ErrInvalidDestination)
}

// ErrUnbound means that a message was not replayed or moved because no queue is bound to its
// destination. The message would only have been parked. For a message that was delayed to an
// exchange, ErrUnbound means that the exchange is missing, is not connected to the ladder, or has
// neither a binding nor an alternate exchange.
var ErrUnbound = errors.New("ladder: no queue is bound to the destination")

func resolveDestination(resolver *snapshot.Resolver, destination string, d *ladder.Delivery) (string, error) {
	destination, ok := resolver.Resolve(destination, d)
	if !ok {
		return "", fmt.Errorf("%w: %s", ErrUnbound, resolver.Describe(destination))
	}
	return destination, nil
}
