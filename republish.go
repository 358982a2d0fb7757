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

// bccKeys returns the original routing keys that a retry carries in its BCC header. RabbitMQ
// dead-letters a message with all its keys, so the user's dead-letter exchange can still route it.
//
// The ladder's exchanges also route by these keys, so keys that could match one of their bindings
// are left out. In other formats that is every key, because their bindings begin with "#".
func (out *outgoing) bccKeys() []string {
	l := out.ladder
	switch {
	case out.replayExchange != "":
		return out.originalKeys[1:] // the first one is the routing key
	case len(out.originalKeys) == 0 || out.toParking || !l.format.exactBindings:
		return nil
	}
	level := slices.Index(l.levels, out.Exchange)
	return slices.DeleteFunc(slices.Clone(out.originalKeys), func(key string) bool { return !pattern.Passes(key, l.config.Levels, level) })
}

// checkDeadLetterKeys warns if the queue dead-letters messages with their own routing keys, and
// retries are likely to lose those keys. It sees only the queue's arguments. `ladder inspect` also
// sees policies, and the bindings of the dead-letter exchange.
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

// A permission records whether the broker has accepted or refused a message that needs it. AMQP has
// no other way to ask for a user's permissions.
type permission struct{ accepted, refused atomic.Bool }

// optionalPermissions let a republished message keep its original routing keys and UserId.
type optionalPermissions struct {
	bcc   permission // the topic permission for the keys in a BCC header
	users sync.Map   // user name to *permission, for publishing with that UserId
}

// applyPermissions removes another user's UserId if the broker has refused it before. A message
// that needs an untested permission gets its own channel, because a refusal closes the channel, and
// other messages on it would be sent twice.
func (out *outgoing) applyPermissions(ownUser string) {
	msg := &out.Publishing
	out.userPermission = nil
	if msg.UserId != "" && msg.UserId != ownUser {
		user := "" // one entry for all users, because the impersonator tag allows any UserId
		if ownUser == "" {
			user = msg.UserId // our own user is unknown, and may be this one
		}
		known, _ := out.permissions.users.LoadOrStore(user, new(permission))
		if out.userPermission, _ = known.(*permission); out.userPermission.refused.Load() {
			msg.UserId, out.userPermission = "", nil
		}
	}
	triesKeys := len(out.originalKeys) > 0 && out.queue == "" && out.ladder.format.exactBindings && !out.permissions.bcc.accepted.Load()
	out.Alone = out.Alone || triesKeys || out.userPermission != nil && !out.userPermission.accepted.Load()
}

// recordResult updates the permissions after a publish. It returns true if the broker may have
// refused the UserId or the BCC keys, so that the message should be sent again without them.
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
