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

// bccKeys returns the routing keys that the message gets as its BCC header. The user's queue
// dead-letters a message with all its keys, so the dead-letter exchange finds these too.
//
// RabbitMQ also matches all keys at each hop, so they must match no binding on the way. Ladders of
// other formats bind destinations with "#", and a key that ends in one would match.
func (out *outgoing) bccKeys() []string {
	l := out.ladder
	switch {
	case out.replayExchange != "":
		return out.originalKeys[1:] // it is published with the first
	case len(out.originalKeys) == 0 || out.toParking || !l.format.exactBindings:
		return nil
	}
	level := slices.Index(l.levels, out.Exchange)
	return slices.DeleteFunc(slices.Clone(out.originalKeys), func(key string) bool { return !pattern.Passes(key, l.config.Levels, level) })
}

// checkDeadLetterKeys learns whether the worker's queue dead-letters messages with their routing keys, and
// warns if retries are likely to lack theirs. AMQP shows only the queue's arguments. The inspector
// also sees policies, and the bindings of the dead-letter exchange.
func (w *worker) checkDeadLetterKeys(facts declare.Facts) {
	keyed := facts.Arguments["x-dead-letter-exchange"] != nil && facts.Arguments["x-dead-letter-routing-key"] == nil
	w.deadLettersByKey.Store(keyed)
	switch c := w.ladder.config; {
	case len(w.config.Destinations) > 0:
		w.warnDeadLetterKeys("messages for its destinations have only the ladder's keys")
	case !w.ladder.format.exactBindings:
		w.warnDeadLetterKeys("retries in a ladder of this format have only the ladder's keys")
	case !pattern.PassesUsually("order.1.created", c.Levels, c.Unit):
		w.warnDeadLetterKeys("in a ladder with so few levels, retries cannot carry keys that are long or have the word 0 or 1")
	}
}

// warnDeadLetterKeys logs once that a retry can miss the queue's dead-letter queue.
func (w *worker) warnDeadLetterKeys(reason string) {
	if !w.deadLettersByKey.Load() {
		return
	}
	w.keyWarning.Do(func() {
		w.logger.Warn("ladder: queue dead-letters by routing key, so retries that expire or overflow in it are lost unless its "+
			"dead-letter exchange routes every key; give the queue a policy with dead-letter-routing-key",
			"queue", w.config.Queue, "reason", reason, suggest.Key, w.program.Command("verify"))
	})
}

// A permission is what a publisher has learned about one right of its user. AMQP reveals that only by
// refusing a message.
type permission struct{ accepted, refused atomic.Bool }

// optionalPermissions are the rights that republished messages can do without.
type optionalPermissions struct {
	bcc   permission // for the keys in a BCC header
	users sync.Map   // *grant, for a UserId that may be another user's
}

// applyPermissions removes another user's UserId if the broker has refused it. A message that tries a right
// for the first time goes alone: a refusal closes the channel, and others on it would be sent twice.
func (out *outgoing) applyPermissions(ownUser string) {
	msg := &out.Publishing
	out.userPermission = nil
	if msg.UserId != "" && msg.UserId != ownUser {
		user := "" // the tag impersonator is for all users
		if ownUser == "" {
			user = msg.UserId // it may be our own
		}
		known, _ := out.permissions.users.LoadOrStore(user, new(permission))
		if out.userPermission, _ = known.(*permission); out.userPermission.refused.Load() {
			msg.UserId, out.userPermission = "", nil
		}
	}
	triesKeys := len(out.originalKeys) > 0 && out.queue == "" && out.ladder.format.exactBindings && !out.permissions.bcc.accepted.Load()
	out.Alone = out.Alone || triesKeys || out.userPermission != nil && !out.userPermission.accepted.Load()
}

// recordResult notes the outcome of sending a message. It returns true if the broker may have refused
// something that the message can do without: send it again.
func (g *optionalPermissions) recordResult(out *outgoing, err error, logger *slog.Logger) (again bool) {
	if err == nil {
		if out.userPermission != nil {
			out.userPermission.accepted.Store(true)
		}
		if len(out.originalKeys) > 0 && out.queue == "" {
			g.bcc.accepted.Store(true)
		}
		if out.bccErr != nil && !g.bcc.refused.Swap(true) {
			logger.Warn("ladder: a topic permission keeps retries from carrying their first routing key, so the dead-letter exchange "+
				"of their queue may drop them; allow these keys, or give the queue a dead-letter routing key", "error", out.bccErr)
		}
		return false
	}
	if refused, ok := errors.AsType[*amqp.Error](err); ok && out.userPermission != nil && strings.Contains(refused.Reason, "user_id") {
		out.userPermission.refused.Store(true)
		return true
	}
	if out.queue == "" && len(out.bccKeys()) > 0 && errors.Is(err, ErrAccessRefused) {
		out.originalKeys, out.bccErr = nil, err
		return true
	}
	return false
}
