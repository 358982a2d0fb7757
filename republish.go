package ladder

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// The broker and other programs don't read the header of origin.go. This file keeps the routing key
// and the user of a republished message where they see them, as far as the broker allows it.

// keptKey returns the routing key that the message gets as its BCC header, if any. The user's
// queue dead-letters a message with all its keys, so the dead-letter exchange finds this one too.
//
// RabbitMQ also matches all keys at each hop, so this one must match no binding on the way. Ladders
// of other formats bind destinations with "#", and a key that ends in one would match.
func (out *outgoing) keptKey() (string, bool) {
	l := out.ladder
	if out.firstKey == nil || out.queue != "" || out.parked || !l.format.exact {
		return "", false
	}
	return *out.firstKey, pattern.Passes(*out.firstKey, l.config.Levels, slices.Index(l.levels, out.Exchange))
}

// noteQueue learns whether the worker's queue dead-letters messages with their routing keys, and
// warns if retries are likely to lack theirs. AMQP shows only the queue's arguments. The inspector
// also sees policies, and the bindings of the dead-letter exchange.
func (w *worker) noteQueue(facts declare.Facts) {
	keyed := facts.Arguments["x-dead-letter-exchange"] != nil && facts.Arguments["x-dead-letter-routing-key"] == nil
	w.keyed.Store(keyed)
	switch c := w.ladder.config; {
	case len(w.config.Destinations) > 0:
		w.warnOfKeys("messages for its destinations have only the ladder's keys")
	case !w.ladder.format.exact:
		w.warnOfKeys("retries in a ladder of this format have only the ladder's keys")
	case !pattern.PassesUsually("order.1.created", c.Levels, c.Unit):
		w.warnOfKeys("in a ladder with so few levels, retries cannot carry keys that are long or have the word 0 or 1")
	}
}

// warnOfKeys logs once that a retry can miss the queue's dead-letter queue.
func (w *worker) warnOfKeys(reason string) {
	if !w.keyed.Load() {
		return
	}
	w.keyWarning.Do(func() {
		w.logger.Warn("ladder: queue dead-letters by routing key, so retries that expire or overflow in it are lost unless its "+
			"dead-letter exchange routes every key; give the queue a policy with dead-letter-routing-key",
			"queue", w.config.Queue, "reason", reason, suggest.Key, w.program.Command("verify"))
	})
}

// grants are what a publisher has learned about its user's rights. AMQP reveals them only by
// refusing a message.
type grants struct {
	impersonates, refusedUser atomic.Bool // about the UserId of another user
	refusedKey                atomic.Bool // about the key in a BCC header
}

// fitUser keeps another user's UserId in a republished message unless the broker has refused one.
func (out *outgoing) fitUser(own string) {
	msg := &out.Publishing
	out.impersonates = msg.UserId != "" && msg.UserId != own
	if out.impersonates && out.grants.refusedUser.Load() {
		msg.UserId, out.impersonates = "", false
	}
	// A refusal closes the channel, and other messages on it would be sent twice.
	out.Alone = out.Alone || out.impersonates && !out.grants.impersonates.Load()
}

// learn notes the outcome of sending a message. It returns true if the broker may have refused
// something that the message can do without: send it again.
func (g *grants) learn(out *outgoing, err error, logger *slog.Logger) (again bool) {
	if err == nil {
		if out.impersonates {
			g.impersonates.Store(true)
		}
		if out.keyRefusal != nil && !g.refusedKey.Swap(true) {
			logger.Warn("ladder: a topic permission keeps retries from carrying their first routing key, so the dead-letter exchange "+
				"of their queue may drop them; allow these keys, or give the queue a dead-letter routing key", "error", out.keyRefusal)
		}
		return false
	}
	if refused, ok := errors.AsType[*amqp.Error](err); ok && out.impersonates && strings.Contains(refused.Reason, "user_id") {
		g.refusedUser.Store(true)
		return true
	}
	if _, kept := out.keptKey(); kept && errors.Is(err, ErrAccessRefused) {
		out.firstKey, out.keyRefusal = nil, err
		return true
	}
	return false
}
