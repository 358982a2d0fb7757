package ladder

import (
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/wire"
)

// A Death says that a queue has dead-lettered a message. It is an entry of RabbitMQ's header
// x-death.
type Death struct {
	// Queue is the queue that dead-lettered the message.
	Queue string
	// Reason is "rejected", "expired", "maxlen" or "delivery_limit".
	Reason string
	// Exchange and RoutingKeys are those that the message came into the queue with.
	Exchange    string
	RoutingKeys []string
	// Count is how often this queue has dead-lettered the message for this reason.
	Count int
	// Time is when that happened, to the second.
	Time time.Time
}

// originOf returns the exchange, keys, user and deaths that a message would have without retries. A
// retry is a new publish, so it keeps them in a header. parsed has the message's trusted headers.
func (l *Ladder) originOf(raw *amqp.Delivery, parsed amqp.Table, destination string) wire.Origin {
	origin, _ := wire.OriginIn(parsed, destination)
	exchange, key := raw.Exchange, raw.RoutingKey
	deaths := l.deathsOutsideLadders(raw.Headers)
	_, republished := parsed[HeaderDestination]
	if len(deaths) == 0 {
		if !republished && !l.isLadderObject(exchange) {
			origin.Route(exchange, key, raw.Headers)
		}
		return origin
	}
	// A queue has dead-lettered the message since it was published. Show the exchange and keys that
	// it would have if it had never been retried.
	if first := &deaths[len(deaths)-1]; origin.Routed && len(first.RoutingKeys) > 0 {
		ours := first.RoutingKeys[0]
		first.Exchange = origin.Exchange
		for i, death := range deaths {
			if slices.Contains(death.RoutingKeys, ours) {
				deaths[i].RoutingKeys = origin.Keys()
			}
		}
		if key == ours {
			key = origin.RoutingKey
		}
	}
	if !l.isLadderObject(exchange) {
		origin.Route(exchange, key, raw.Headers)
	}
	origin.AddDeaths(deaths)
	return origin
}

// deathsOutsideLadders returns the entries of x-death, except those of any ladder's queues.
func (l *Ladder) deathsOutsideLadders(headers amqp.Table) []wire.Death {
	list, _ := headers["x-death"].([]any)
	// Most messages have no such entry, and parsing x-death would double the cost of ParseDelivery.
	if !slices.ContainsFunc(list, func(death any) bool {
		t, _ := death.(amqp.Table)
		queue, _ := t["queue"].(string)
		return !l.isLadderObject(queue)
	}) {
		return nil
	}
	return slices.DeleteFunc(wire.Deaths(headers), func(d wire.Death) bool { return l.isLadderObject(d.Queue) })
}

// isLadderObject reports whether an exchange or a queue belongs to this ladder or another one.
func (l *Ladder) isLadderObject(name string) bool {
	if l.ownsExchange(name) {
		return true
	}
	_, levels := l.otherLadder(name)
	return levels > 0
}

// A receivedMessage is a delivery with its original exchange, keys and user, which a retry keeps.
type receivedMessage struct {
	delivery *Delivery
	origin   wire.Origin
}

// receive parses a message. For a retry, it restores the UserId if its signature is valid.
func (w *worker) receive(raw amqp.Delivery) *receivedMessage {
	d, origin := w.ladder.parse(raw)
	d.Queue = w.config.Queue
	completeAge(d)
	if signed, ok := wire.OriginIn(d.Headers, d.Destination); ok && d.UserId == "" && signed.User != "" {
		if w.signer.Believes(&signed, &d.Delivery) {
			d.UserId = signed.User
		} else {
			w.userWarning.Do(func() {
				w.logger.Warn("ladder: a message comes back without its UserId, because nothing proves it: it was forged, corrected, "+
					"stored under another password or SigningKey, or moved to the failed queue by RabbitMQ; users with the tag impersonator keep it",
					"queue", d.Queue, "message_id", d.MessageId)
			})
		}
	}
	// The message failed in another queue and was dead-lettered to this one, so it starts afresh.
	if d.Failure != nil && d.Failure.Queue != d.Queue && len(w.ladder.deathsOutsideLadders(raw.Headers)) > 0 {
		d.Attempt = 1
		delete(d.Headers, headerFailed)
	}
	return &receivedMessage{d, origin}
}

// addOrigin adds headers that keep the message's original exchange, keys, user and age.
func (w *worker) addOrigin(r *receivedMessage, headers amqp.Table) {
	d, origin := r.delivery, r.origin
	if d.UserId != "" {
		origin.User = d.UserId
		origin.Proof = w.signer.Proof(&origin, &d.Delivery)
	}
	origin.AddTo(headers)
	addAge(d, headers)
}

// signer returns a signer for the UserId of retries, with the password as its key. c can be nil.
func (c *Connection) signer() wire.Signer {
	if c == nil || c.SASL != nil || len(c.URLs) == 0 {
		return wire.NewSigner("", "")
	}
	uri, err := amqp.ParseURI(c.URLs[0])
	if err != nil || slices.ContainsFunc(uri.AuthMechanism, func(name string) bool { return strings.EqualFold(name, "EXTERNAL") }) {
		return wire.NewSigner("", "") // the broker ignores the password, so it is no secret
	}
	return wire.NewSigner(uri.Username, uri.Password)
}
