package ladder

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/wire"
)

// originalProperties describe the routing keys and the UserId with which a republished message was
// first sent. The message keeps them only if the broker permits it.
type originalProperties struct {
	permissions *optionalPermissions

	keys    []string // the routing keys from before the first retry; see outgoing.bccKeys
	keysErr error    // the refusal after which the keys were dropped

	userPermission *permission // set only while the message has a UserId that may be another user's
	needsUserID    bool        // the handler would notice if an operator dropped the UserId
	mustKeepUserID bool        // fail rather than drop a UserId that is needed
}

// A permission records whether our user has a certain right on the broker. AMQP cannot query
// rights, so we find out when the broker accepts or refuses a message.
type permission struct{ accepted, refused atomic.Bool }

// optionalPermissions let a republished message keep its original routing keys and UserId.
type optionalPermissions struct {
	bcc   permission // the topic permission for the routing keys in a BCC header
	users sync.Map   // user name to *permission, for publishing with that UserId
}

// forUserID returns the permission that ownUser needs to publish with a UserId, or nil for none.
func (g *optionalPermissions) forUserID(userID, ownUser string) *permission {
	if userID == "" || userID == ownUser {
		return nil
	}
	name := "" // one permission for all users, because the impersonator tag allows any UserId
	if ownUser == "" {
		name = userID // our own user name is unknown, so test each UserId separately
	}
	stored, _ := g.users.LoadOrStore(name, new(permission))
	needed, _ := stored.(*permission)
	return needed
}

// applyPermissions removes another user's UserId if the broker has refused that UserId before. If
// the message needs an untested permission, it is sent alone. A refusal would close a shared
// channel, and the other messages on that channel could then be sent twice.
func (out *outgoing) applyPermissions(ownUser string) error {
	permissions := out.original.permissions
	user := permissions.forUserID(out.Publishing.UserId, ownUser)
	if user != nil && user.refused.Load() {
		out.Publishing.UserId = ""
		user = nil
	}
	out.original.userPermission = user

	testsUserID := user != nil && !user.accepted.Load()
	testsKeys := out.needsTopicPermission() && out.ladder.format.exactBindings && !permissions.bcc.accepted.Load()
	if testsUserID || testsKeys {
		out.Alone = true
	}
	if out.original.mustKeepUserID && out.lostUserID() {
		return wire.ErrUserID
	}
	return nil
}

// needsTopicPermission reports whether the message has original keys and enters a topic exchange.
func (out *outgoing) needsTopicPermission() bool {
	return len(out.original.keys) > 0 && !out.target.isQueue()
}

// lostUserID reports whether the message needs a UserId, but has none after applyPermissions.
func (out *outgoing) lostUserID() bool {
	return out.original.needsUserID && out.Publishing.UserId == ""
}

// recordResult updates the permissions after a publish. It returns true if the broker may have
// refused the UserId or the routing keys in BCC. The caller then sends the message again without
// those values.
func (g *optionalPermissions) recordResult(out *outgoing, err error, logger *slog.Logger) (again bool) {
	if err == nil {
		g.recordAccepted(out, logger)
		return false
	}
	if out.original.userPermission != nil && refusesUserID(err) {
		out.original.userPermission.refused.Store(true)
		return true
	}
	hasOriginalKeys := out.needsTopicPermission() && len(out.bccKeys()) > 0
	mayRefuseKeys := hasOriginalKeys && errors.Is(err, ErrAccessRefused)
	mayRefuseDestination := out.WantsBCC && out.carriesDestination() && confirm.RefusesTopic(err)
	if mayRefuseKeys || mayRefuseDestination {
		out.WantsBCC = false
		out.original.keys = nil
		out.original.keysErr = err
		return true
	}
	return false
}

func (g *optionalPermissions) recordAccepted(out *outgoing, logger *slog.Logger) {
	if out.original.userPermission != nil {
		out.original.userPermission.accepted.Store(true)
	}
	if out.needsTopicPermission() {
		g.bcc.accepted.Store(true)
	}
	// Only a success without the keys proves that they have caused the refusal.
	if out.original.keysErr != nil && !g.bcc.refused.Swap(true) {
		logger.Warn("ladder: a topic permission keeps retries or other messages from carrying their first routing key, so the "+
			"dead-letter exchange of their queue may drop them; allow these keys, or give the queue a dead-letter routing key", "error", out.original.keysErr)
	}
}

func refusesUserID(err error) bool {
	refused, ok := errors.AsType[*amqp.Error](err)
	return ok && strings.Contains(refused.Reason, "user_id")
}
