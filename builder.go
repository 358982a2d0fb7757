package ladder

import (
	"cmp"
	"context"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/holding"
	"github.com/rabbitladder/ladder/internal/wire"
)

// A builder validates messages and prepares them for sending.
type builder struct {
	ladder      *Ladder
	maxBytes    int
	observer    Observer // or nil
	passive     bool
	exchange    string          // PublisherConfig.Exchange
	setup       confirm.Setup   // for that exchange
	prober      *holding.Prober // or nil
	permissions optionalPermissions
}

// setupFor returns the setup of messages for a user's exchange, or for destinations if it is "".
func (p *builder) setupFor(exchange string) confirm.Setup {
	if exchange == "" {
		return ladderSetup{p.ladder, p.passive}
	}
	return exchangeSetup{ladderSetup{p.ladder, p.passive}, exchange}
}

func (p *builder) build(ctx context.Context, m Message, opts []PublishOption) *outgoing {
	return p.buildAt(ctx, time.Now(), m, opts)
}

// buildAt validates a message and computes when it is due. The delay counts from calledAt.
func (p *builder) buildAt(ctx context.Context, calledAt time.Time, m Message, opts []PublishOption) *outgoing {
	var o publishOptions
	for _, opt := range opts {
		o = opt.applyPublish(o)
	}
	out := &outgoing{calledAt: calledAt, notBefore: m.At, wholeDelay: o.wholeDelay}
	out.toExchange, out.givenKey, out.NackIsFinal, out.LingerUntil = p.exchange, m.Destination, o.nackIsFinal, o.lingerUntil
	if o.split != nil {
		out.toExchange, out.givenKey = o.split(m.Destination)
	}
	switch {
	case o.slack < 0:
		out.validationErr = fmt.Errorf("%w: WithSlack %v: must not be negative", ErrInvalidMessage, o.slack)
	case m.At.IsZero():
		out.notBefore = out.calledAt.Add(max(m.Delay, 0))
	case m.At.Year() < 1:
		out.validationErr = fmt.Errorf("%w: At is in the year %d", ErrInvalidMessage, m.At.Year())
	case m.Delay != 0:
		out.validationErr = fmt.Errorf("%w: both Delay %v and At %v are set", ErrInvalidMessage, m.Delay, m.At)
	}
	p.fill(ctx, out, m.Publishing, amqp.Table{HeaderNotBefore: out.notBefore.UnixMilli()})
	if o.slackGiven {
		out.slack = o.slack
	}
	return out
}

// rebuild prepares a received message to go through the ladder again, and to be due at notBefore.
func (p *builder) rebuild(ctx context.Context, d *amqp.Delivery, destination string, notBefore time.Time, headers amqp.Table) *outgoing {
	out := &outgoing{calledAt: time.Now(), notBefore: notBefore, republished: true, givenKey: destination}
	headers[HeaderNotBefore] = notBefore.UnixMilli()
	original, _ := headers[HeaderDestination].(string)
	if exchange, ok := entry.ParseExchangeAddress(destination); ok {
		out.toExchange, out.givenKey = exchange, d.RoutingKey
	} else if origin, _ := wire.ParseOrigin(headers, original); !p.permissions.bcc.refused.Load() {
		out.originalKeys = origin.Keys()
	}
	p.fill(ctx, out, wire.PublishingOf(d), headers)
	return out
}

// rebuildForQueue prepares a received message to go straight into a queue.
func (p *builder) rebuildForQueue(ctx context.Context, d *amqp.Delivery, queue string, headers amqp.Table) *outgoing {
	out := &outgoing{calledAt: time.Now(), queue: queue, republished: true, givenKey: queue}
	p.fill(ctx, out, wire.PublishingOf(d), headers)
	return out
}

// rebuildForOperator prepares a message that an operator moves or replays.
func (p *builder) rebuildForOperator(ctx context.Context, m wire.Republished) *outgoing {
	due := m.NotBefore
	if due.IsZero() {
		due = time.Now()
	}
	if m.Bare {
		return p.rebuildForQueue(ctx, m.Delivery, m.Queue, nil)
	}
	if m.Target == wire.ToQueue {
		headers := amqp.Table{HeaderDestination: m.Destination, HeaderNotBefore: due.UnixMilli()}
		_, origin := p.ladder.parse(*m.Received)
		origin.User = cmp.Or(origin.User, m.Received.UserId)
		origin.AddTo(headers)
		out := p.rebuildForQueue(ctx, m.Delivery, m.Queue, headers)
		if m.Exchange != "" {
			out.replayExchange, out.originalKeys = m.Exchange, append([]string{m.Delivery.RoutingKey}, origin.CC...)
		}
		return out
	}
	headers := amqp.Table{}
	for key, value := range m.Delivery.Headers {
		if wire.IsReserved(key) {
			headers[key] = value
		}
	}
	out := p.rebuild(ctx, m.Delivery, m.Destination, due, headers)
	out.byOperator, out.toParking = true, m.Target == wire.ToParking
	out.notBefore = due.Add(min(m.Margin, out.maxDelay-max(due.Sub(out.calledAt), 0)))
	out.slack = 0 // the operator's Config.Slack need not be that of the message's publisher
	// A retry does not need its UserId if it has a signed copy, from which the consumer restores it.
	original, _ := headers[HeaderDestination].(string)
	origin, _ := wire.ParseOrigin(headers, original)
	out.needsUserID = m.Delivery.UserId != "" && origin.Proof == ""
	out.keepUserID = out.needsUserID && m.KeepUserID
	if m.Target == wire.ToStopped {
		out.toStopped, out.originalKeys = true, nil // a replay finds the keys in the origin
		out.NackIsFinal = true
	}
	return out
}

// fill checks msg and copies it into out. If msg is invalid, fill sets out.validationErr instead.
func (p *builder) fill(ctx context.Context, out *outgoing, msg amqp.Publishing, ladderHeaders amqp.Table) {
	out.ladder, out.Path, out.Setup, out.prober, out.permissions = p.ladder, out, p.setup, p.prober, &p.permissions
	out.Destination = out.givenKey
	if out.validationErr == nil && out.queue == "" {
		out.validationErr = p.address(out)
	}
	var observe func(messageID string, headers amqp.Table)
	if out.republished && msg.MessageId == "" {
		msg.MessageId = wire.NewPlaceholderID()
	}
	// Skip the Observer for a republished message, which must keep its original headers.
	if p.observer != nil && !out.republished {
		bodyBytes := len(msg.Body)
		observe = func(messageID string, headers amqp.Table) {
			out.observerCtx = p.observer.Publishing(ctx, OutgoingMessage{
				Exchange: out.toExchange, Destination: out.givenKey, MessageID: messageID, NotBefore: out.notBefore,
				BodyBytes: bodyBytes, Headers: headers,
			})
		}
	}
	if out.validationErr == nil {
		out.Publishing, out.validationErr = wire.Prepare(msg, ladderHeaders, p.maxBytes, observe)
	}
	if out.validationErr != nil {
		out.Publishing.MessageId = cmp.Or(out.Publishing.MessageId, wire.Truncate(msg.MessageId, maxShortString))
		return
	}
	if out.republished {
		out.Publishing.Timestamp = msg.Timestamp
	}
	wire.MakeStreamSafe(&out.Publishing, len(ladderHeaders) > 0)
	if stamp := p.ladder.format.addHeaders; stamp != nil && out.queue == "" {
		stamp(out.Publishing.Headers, out.calledAt, out.notBefore)
	}
	out.headerSize = wire.FrameSize(&out.Publishing)
}

// address checks that the ladder can carry a message to its destination or exchange, and sets the
// fields that Route needs.
func (p *builder) address(out *outgoing) (err error) {
	l, delay := p.ladder, out.notBefore.Sub(out.calledAt)
	if out.toExchange == "" {
		// Such a message would reach the exchange with the ladder's routing key, and be dropped
		// there.
		if exchange, ok := entry.ParseExchangeAddress(out.Destination); ok {
			return fmt.Errorf("%w %s: it is reserved; set PublisherConfig.Exchange to %s instead", ErrInvalidDestination, quote(out.Destination), quote(exchange))
		}
		out.maxDelay = l.Horizon()
		out.slack, err = l.checkRoute(delay, out.Destination)
		return err
	}
	if out.toExchange != p.exchange { // only timers and operators choose an exchange for each message
		if err := l.checkExchange(out.toExchange); err != nil {
			return fmt.Errorf("%w: %w", ErrInvalidDestination, err)
		}
		if !out.republished { // an operator may move messages whose exchange is missing
			out.Setup = p.setupFor(out.toExchange)
		}
	}
	out.Destination = entry.ExchangeAddress(out.toExchange)
	if out.slack, err = l.checkRoute(delay, out.Destination); err == nil {
		out.maxDelay, err = l.checkKey(out.givenKey, delay)
	}
	return err
}
