package copies

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/wire"
)

// ErrSibling is why a sibling fails if its MessageId is used to recognize duplicates.
var ErrSibling = errors.New("a handler has sent this queue several copies with one MessageId, so all but one would be skipped as duplicates: " +
	`let that handler give each copy its own ID, as in msg.MessageId = customer + ":" + d.MessageId; ` +
	"a replay handles this copy as a new message, so first check that it has not taken effect")

// An Identity tells a message in a queue from the other messages with its MessageId. Users'
// databases store the identifiers, so their calculation must not change.
type Identity struct {
	// ID identifies the message and its duplicates.
	ID string
	// IDOfAllRounds identifies a follow-up's earlier and later rounds for the same destination too.
	// For any other message, it equals ID.
	IDOfAllRounds string
	// Round counts how often the message has returned to the queue.
	Round int
	// IsSibling means that the identifiers are also those of another copy.
	IsSibling bool
}

// IdentityOf returns the identity of a message that has come to a queue.
func IdentityOf(d *amqp.Delivery, queue, destination string) Identity {
	id := d.MessageId
	w := wordsOf(d.Headers)
	if len(w) == 0 {
		return Identity{ID: id, IDOfAllRounds: id}
	}
	contents, isSibling := w.siblingContents(destination, d.MessageId)
	if w.hasFailed(queue, d.MessageId, contents) {
		id = derivedID(id, contents)
		isSibling = false
	}
	identity := Identity{ID: id, IDOfAllRounds: id, IsSibling: isSibling}
	round, firstDestination, isFollowUp := w.followUp(queue, d.MessageId)
	if !isFollowUp {
		return identity
	}
	identity.Round = round
	identity.ID = derivedID(id, digest(destination)+strconv.Itoa(round))
	if digest(destination) != firstDestination {
		identity.IDOfAllRounds = derivedID(id, digest(destination))
	}
	return identity
}

// derivedID returns an identifier that would fit into a MessageId.
func derivedID(messageID, suffix string) string {
	return wire.Truncate(messageID, 200) + "~" + digest(messageID, suffix)
}

// followUp reads the word of a queue. firstDestination is a digest.
func (w words) followUp(queue, messageID string) (round int, firstDestination string, found bool) {
	value, _ := w.get(queueName(queue, messageID))
	if _, err := fmt.Sscanf(value, "%d:%s", &round, &firstDestination); err != nil {
		return 0, "", false
	}
	return round, firstDestination, true
}

// Mark records in the headers of a copy that a handler of the queue has made it from d.
func Mark(headers amqp.Table, d *amqp.Delivery, queue, destination string) {
	w := wordsOf(d.Headers)
	if contents, _ := w.siblingContents(destination, d.MessageId); w.hasFailed(queue, d.MessageId, contents) {
		w = w.with(siblingName(d.MessageId), contents) // or the next queue could skip what the replay has saved
	}
	w = w.without(callName).without(afterPrefix) // they describe only the way to this queue
	round, firstDestination, isFollowUp := w.followUp(queue, d.MessageId)
	if !isFollowUp {
		firstDestination = digest(destination)
	}
	w.with(queueName(queue, d.MessageId), fmt.Sprintf("%d:%s", round+1, firstDestination)).storeIn(headers)
}

type identityKey struct{ messageID string }

// WithIdentity returns the context for the handler of a message.
func WithIdentity(ctx context.Context, messageID string, identity Identity) context.Context {
	if identity.ID == messageID && !identity.IsSibling {
		return ctx
	}
	return context.WithValue(ctx, identityKey{messageID}, identity)
}

// IdentityIn returns the identity of the message that ctx belongs to, if that message has the given
// ID. Any other ID is its own identity.
func IdentityIn(ctx context.Context, id string) Identity {
	if identity, ok := ctx.Value(identityKey{id}).(Identity); ok {
		return identity
	}
	return Identity{ID: id, IDOfAllRounds: id}
}
