package ops

import (
	"errors"
	"fmt"

	"github.com/rabbitladder/ladder/internal/wire"
)

// ErrUserID means that a message was not republished, because it would have lost its UserId.
// RabbitMQ accepts another user's name there only from a user with the tag impersonator. A retried
// or failed message needs no such tag if its consumer has signed a copy of the UserId, but a
// corrected body does not match that signature.
//
// A scan or a stop ends at such a message. The other operations leave the message where it is, go
// on, and count it in Result.KeptForUserID. A [DryRun] cannot tell which messages would stay. To
// republish them without their UserId, use [DropUserIDs] or the config's field of that name.
var ErrUserID = errors.New("ladder: a message would lose its UserId")

// newUserIDError returns the error for a message that has stayed because of wire.ErrUserID.
func newUserIDError(m *wire.Republished) error {
	name := wire.DescribeMessage(m.Delivery.MessageId)
	if m.Delivery.UserId == "" {
		return fmt.Errorf("%w: %s has only a signed copy of its UserId, which needs the old body and room among the headers: pass --drop-user-ids",
			ErrUserID, name)
	}
	return fmt.Errorf("%w: %s is from user %q: connect as that user or as one with the tag impersonator, or pass --drop-user-ids",
		ErrUserID, name, m.Delivery.UserId)
}
