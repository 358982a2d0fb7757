package ladder

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A permission records whether our user has a certain right on the broker. AMQP cannot query
// rights, so we find out when the broker accepts or refuses a message.
type permission struct{ accepted, refused atomic.Bool }

// optionalPermissions let a republished message keep its original routing keys and UserId.
type optionalPermissions struct {
	bcc   permission // the topic permission for the routing keys in a BCC header
	users sync.Map   // user name to *permission, for publishing with that UserId
}

// applyPermissions removes another user's UserId if the broker has refused that UserId before. If
// the message needs an untested permission, it gets its own channel. A refusal would close a shared
// channel, and the other messages on that channel could then be sent twice.
func (out *outgoing) applyPermissions(ownUser string) {
	msg := &out.Publishing
	out.userPermission = nil
	if msg.UserId != "" && msg.UserId != ownUser {
		user := "" // one permission for all users, because the impersonator tag allows any UserId
		if ownUser == "" {
			user = msg.UserId // our own user name is unknown, so test each UserId separately
		}
		known, _ := out.permissions.users.LoadOrStore(user, new(permission))
		if out.userPermission, _ = known.(*permission); out.userPermission.refused.Load() {
			msg.UserId, out.userPermission = "", nil
		}
	}
	triesKeys := len(out.originalKeys) > 0 && out.queue == "" && out.ladder.format.exactBindings && !out.permissions.bcc.accepted.Load()
	out.OwnChannel = out.OwnChannel || triesKeys || out.userPermission != nil && !out.userPermission.accepted.Load()
}

// recordResult updates the permissions after a publish. It returns true if the broker may have
// refused the UserId or the routing keys in BCC. The caller then sends the message again without
// those values.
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
