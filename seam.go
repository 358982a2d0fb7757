package ladder

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/holding"
	"github.com/rabbitladder/ladder/internal/seam"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/wire"
)

func init() { //nolint:gochecknoinits // what packages laddertest and ops use cannot be reached in another way
	seam.NewPublisher = newPublisherOver
	seam.NewWorker = newInMemoryWorker
	seam.SessionConfig = (*Connection).sessionConfig
	seam.VerifyEach = verifyEach
	seam.Adapt = (*Ladder).adapt
	seam.LegacyChain = (*Ladder).legacyChain
	seam.FailedArguments = failedArguments
	seam.ConsumerArguments = consumerArguments
	seam.Republish = republishEach
	seam.Park = parkEach
	seam.RepublishToQueues = republishToQueues
	seam.WholeDelay = wholeDelayOption{}
	seam.Copied = (*Delivery).copied
	seam.Publishing = func(d *Delivery) amqp.Publishing { return wire.PublishingOf(&d.Delivery) }
	seam.Originals = wire.RestoreOriginals
	seam.OffersHolding = func(l *Ladder, s *session.Session) bool { return holding.Offered(l, s) }
	seam.WithoutHolding = withoutHolding
	seam.AwaitHolding = awaitHolding
	seam.NewLevelPublisher = newLevelPublisher
	seam.EntryObjects = (*Ladder).entryObjects
	seam.DeclareEntry = (*Ladder).declareEntry
	seam.CommandFlags = func(l any) string { return l.(*Ladder).commandFlags() } //nolint:forcetypeassert // seam cannot name the type
	seam.IsRetry = entry.IsRetry
	seam.SetPauseInterval = func(c *Consumer, d time.Duration) { c.subscriber.SetPauseInterval(d) }
	seam.SetLongestHold = func(c *Consumer, d time.Duration) { c.subscriber.SetLongestHold(d) }
	seam.IsStream = declare.IsStream
	seam.IsTemporary = func(ctx context.Context, on *session.Session, queue string) (temporary, known bool) {
		facts, _ := declare.Learn(ctx, on, queue, map[string]any{})
		return facts.Temporary, facts.Temporary || facts.Arguments != nil
	}
	seam.NewIntake = func(l *Ladder, queue string, logger *slog.Logger) seam.Intake {
		in := l.intake(queue, l.program(suggest.Operator, "", false), logger)
		return seam.Intake{Prepare: in.Prepare, Bind: in.Bind, Unbind: in.Unbind, LookForEntry: in.LookForEntry}
	}
}

func awaitHolding(ctx context.Context, p *Publisher) error {
	if p.packer.prober == nil {
		return fmt.Errorf("%s has no holding queues", p.ladder)
	}
	return p.packer.prober.Await(ctx)
}

func newLevelPublisher(l *Ladder, config PublisherConfig) (*Publisher, error) {
	return NewPublisher(withoutHolding(l), config)
}

func withoutHolding(l *Ladder) *Ladder {
	levels := *l
	levels.holding = nil
	return &levels
}

func newPublisherOver(l *Ladder, config PublisherConfig, sender confirm.Sender) (*Publisher, error) {
	_, observer := config.Connection.reporting()
	p, err := newPublisher(l, config, observer)
	if err != nil {
		return nil, err
	}
	p.sender, p.leave = sender, func(context.Context) error { return nil }
	return p, nil
}

func newInMemoryWorker(
	l *Ladder, config ConsumerConfig, handler Handler, publisher *Publisher,
) (func(context.Context, amqp.Delivery), ConsumerConfig, error) {
	config, err := config.withDefaults(l)
	if err != nil {
		return nil, config, err
	}
	logger, _ := config.Connection.reporting()
	w := newWorker(l, l.intake(config.Queue, l.consumerProgram(config), logger), config, handler, publisher)
	return func(ctx context.Context, raw amqp.Delivery) {
		w.handle(consume.Lifetimes{Running: ctx, Channel: ctx, Sending: ctx, Handling: ctx}, raw, func() {})
	}, config, nil
}

func verifyEach(ctx context.Context, l *Ladder, on *session.Session) (errs map[string]error, legacy []string) {
	errs = map[string]error{}
	t := l.Topology()
	for _, e := range t.Exchanges {
		if err := on.Do(ctx, func(ch *amqp.Channel) error { return declare.Run(ctx, []declare.Step{verifyExchange(ch, e)}) }); err != nil {
			errs["exchange "+e.Name] = err
		}
	}
	for i, q := range t.Queues {
		var isLegacy bool
		err := l.adapt(ctx, on, func(l *Ladder, ch *amqp.Channel) error {
			isLegacy = l.legacy[q.Name]
			return declare.Run(ctx, []declare.Step{verifyQueue(ch, l.Topology().Queues[i])})
		})
		if err != nil {
			errs["queue "+q.Name] = err
		} else if isLegacy {
			legacy = append(legacy, q.Name)
		}
	}
	return errs, legacy
}

// republishEach publishes received messages again, each to a destination through the ladder; see
// package seam.
func republishEach(ctx context.Context, p *Publisher, deliveries []*Delivery, destinations []string, notBefore []time.Time) []error {
	return p.sendAll(ctx, repackEach(ctx, p, deliveries, destinations, notBefore))
}

// parkEach publishes received messages again, into the parking queue; see package seam.
func parkEach(ctx context.Context, p *Publisher, deliveries []*Delivery, destinations []string, notBefore []time.Time) []error {
	outs := repackEach(ctx, p, deliveries, destinations, notBefore)
	for _, out := range outs {
		out.parked = true
	}
	return p.sendAll(ctx, outs)
}

func repackEach(ctx context.Context, p *Publisher, deliveries []*Delivery, destinations []string, notBefore []time.Time) []*outgoing {
	outs := make([]*outgoing, len(deliveries))
	for i, d := range deliveries {
		headers := amqp.Table{}
		for key, value := range d.Headers {
			if wire.IsReserved(key) {
				headers[key] = value
			}
		}
		due := notBefore[i]
		if due.IsZero() {
			due = time.Now()
		}
		outs[i] = p.packer.repack(ctx, d, destinations[i], due, headers)
	}
	return outs
}

// republishToQueues publishes received messages again, each straight into a queue; see package
// seam.
func republishToQueues(ctx context.Context, p *Publisher, deliveries []*Delivery, queues []string) []error {
	outs := make([]*outgoing, len(deliveries))
	for i, d := range deliveries {
		outs[i] = p.packer.repackForQueue(ctx, d, queues[i], amqp.Table{HeaderDestination: d.Destination, HeaderNotBefore: time.Now().UnixMilli()})
		if checkQueueName("", queues[i]) != nil {
			outs[i].refused = fmt.Errorf("%w: message %s: nothing reliable names the queue that it failed in", ErrInvalidMessage, d.MessageId)
		}
	}
	return p.sendAll(ctx, outs)
}

// legacyChain is like withLegacyQueues, and also binds each exchange to the one below. Early
// versions did that on request.
func (l *Ladder) legacyChain() *Ladder {
	c, chained := l.withLegacyQueues(), *l.format
	chained.bindings = (*Ladder).chainBindings
	c.format = &chained
	return c
}
