package ladder

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// The broker and other programs don't read the header of origin.go. This file keeps the routing key
// and the user of a republished message where they see them, as far as the broker allows it.

// keptKeys returns the routing keys that the message gets as its BCC header. The user's queue
// dead-letters a message with all its keys, so the dead-letter exchange finds these too.
//
// RabbitMQ also matches all keys at each hop, so they must match no binding on the way. Ladders of
// other formats bind destinations with "#", and a key that ends in one would match.
func (out *outgoing) keptKeys() []string {
	l := out.ladder
	switch {
	case out.via != "":
		return out.firstKeys[1:] // it is published with the first
	case len(out.firstKeys) == 0 || out.parked || !l.format.exact:
		return nil
	}
	level := slices.Index(l.levels, out.Exchange)
	return slices.DeleteFunc(slices.Clone(out.firstKeys), func(key string) bool { return !pattern.Passes(key, l.config.Levels, level) })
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

// A grant is what a publisher has learned about one right of its user. AMQP reveals that only by
// refusing a message.
type grant struct{ accepted, refused atomic.Bool }

// grants are the rights that republished messages can do without.
type grants struct {
	keys  grant    // for the keys in a BCC header
	users sync.Map // *grant, for a UserId that may be another user's
}

// fitGrants removes another user's UserId if the broker has refused it. A message that tries a right
// for the first time goes alone: a refusal closes the channel, and others on it would be sent twice.
func (out *outgoing) fitGrants(ownUser string) {
	msg := &out.Publishing
	out.other = nil
	if msg.UserId != "" && msg.UserId != ownUser {
		user := "" // the tag impersonator is for all users
		if ownUser == "" {
			user = msg.UserId // it may be our own
		}
		known, _ := out.grants.users.LoadOrStore(user, new(grant))
		if out.other, _ = known.(*grant); out.other.refused.Load() {
			msg.UserId, out.other = "", nil
		}
	}
	triesKeys := len(out.firstKeys) > 0 && out.queue == "" && out.ladder.format.exact && !out.grants.keys.accepted.Load()
	out.Alone = out.Alone || triesKeys || out.other != nil && !out.other.accepted.Load()
}

// learn notes the outcome of sending a message. It returns true if the broker may have refused
// something that the message can do without: send it again.
func (g *grants) learn(out *outgoing, err error, logger *slog.Logger) (again bool) {
	if err == nil {
		if out.other != nil {
			out.other.accepted.Store(true)
		}
		if len(out.firstKeys) > 0 && out.queue == "" {
			g.keys.accepted.Store(true)
		}
		if out.keyRefusal != nil && !g.keys.refused.Swap(true) {
			logger.Warn("ladder: a topic permission keeps retries from carrying their first routing key, so the dead-letter exchange "+
				"of their queue may drop them; allow these keys, or give the queue a dead-letter routing key", "error", out.keyRefusal)
		}
		return false
	}
	if refused, ok := errors.AsType[*amqp.Error](err); ok && out.other != nil && strings.Contains(refused.Reason, "user_id") {
		out.other.refused.Store(true)
		return true
	}
	if out.queue == "" && len(out.keptKeys()) > 0 && errors.Is(err, ErrAccessRefused) {
		out.firstKeys, out.keyRefusal = nil, err
		return true
	}
	return false
}
