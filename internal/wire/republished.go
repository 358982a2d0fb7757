package wire

import (
	"fmt"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Republished is a received message that an operator publishes again.
type Republished struct {
	Delivery *amqp.Delivery
	Target   Target
	// Destination can be an entry.ExchangeAddress, unless Target is ToQueue. The message then goes
	// to that exchange, with Delivery.RoutingKey as its routing key.
	Destination string
	NotBefore   time.Time // when the message is due; the zero time means now
	// Margin makes the message wait longer than NotBefore says, without changing its header. A
	// correction for the operator's clock therefore does not add up over several passes, and the
	// journal can still pair a retry's notes. Only hurrying replaces a valid header.
	Margin time.Duration
	// ZeroPriority means that the message came with the priority 0, which Delivery does not show.
	ZeroPriority bool
	// KeepUserID makes the publish fail with ErrUserID if the message would lose its UserId.
	KeepUserID bool
	// LostUserID is a result. It means that the broker accepted the message only without its UserId.
	LostUserID bool
	// SentTo is a result. It names the exchange that the message was published to.
	SentTo string

	// The following fields apply only if Target is ToQueue.

	Queue string
	// Received is the message as it originally arrived in Queue.
	Received *amqp.Delivery
	// Exchange optionally names a replay exchange: a fanout exchange that leads to Queue. Unlike
	// the default exchange, a replay exchange lets the message have Destination as its routing key.
	Exchange string
	// AllowIncomplete sends the message even if unreadable headers were removed from it.
	AllowIncomplete bool
	// AllowExpired removes a deadline that has passed, so that the consumer calls its handler.
	AllowExpired bool
	// Bare sends the message without the ladder's headers, through the default exchange.
	Bare bool
}

// ReplayInfix is the part of a replay exchange's name that comes after the ladder's name.
const ReplayInfix = ".ladder-replay-"

// IsReplay reports whether exchange is the name of a replay exchange of any ladder.
func IsReplay(exchange string) bool { return strings.Contains(exchange, ReplayInfix) }

// A Target says where a Republished message goes.
type Target int

const (
	// ThroughLadder delays the message until it is due, and then delivers it to its destination.
	// The message keeps the ladder's headers.
	ThroughLadder Target = iota
	// ToParking sends the message straight to the parking queue, which stores unroutable messages.
	// The message keeps the ladder's headers. ToParking does not work with a ladder that uses the
	// format of another library, such as NServiceBus.
	ToParking
	// ToQueue sends the message straight to Queue. An operator's message loses its count of
	// attempts.
	ToQueue
	// ToStopped sends the message straight to the ladder's queue of stopped messages. The message
	// keeps the ladder's headers.
	ToStopped
)

// ErrUserID is the error for Republished.KeepUserID.
var ErrUserID = fmt.Errorf("%w: the broker refuses its UserId", confirm.ErrInvalidMessage)

// DroppedHeadersReason starts the failure reason of a message that had unreadable headers. The
// consumer removes those headers and moves the message to the queue for failed messages. This
// prefix must not change, because stored messages contain it.
const DroppedHeadersReason = "ladder: unreadable headers were cut: "

// CheckComplete returns an error if unreadable headers were removed when m.Delivery was received.
// It always returns nil if AllowIncomplete is set.
//
// The argument is the message's stored failure reason, which shows whether a consumer removed
// headers earlier. Such an earlier loss is an error only for ToQueue. With other targets the
// message keeps its failure reason, so the loss stays on record.
func (m *Republished) CheckComplete(reason string) error {
	what, cut := session.DroppedHeaders(m.Delivery.Headers)
	switch {
	case m.AllowIncomplete:
		return nil
	case cut && m.Target == ToQueue:
		return fmt.Errorf("%w: %s would lose headers that cannot be read: %s; `ladder failed replay --incomplete` sends it without them",
			confirm.ErrInvalidMessage, DescribeMessage(m.Delivery.MessageId), what)
	case cut:
		return fmt.Errorf("%w: it would lose headers that cannot be read: %s", confirm.ErrInvalidMessage, what)
	case m.Target == ToQueue && strings.HasPrefix(reason, DroppedHeadersReason):
		return fmt.Errorf("%w: %s lacks headers that could not be read or stored; `ladder failed replay --incomplete` sends it without them",
			confirm.ErrInvalidMessage, DescribeMessage(m.Delivery.MessageId))
	}
	return nil
}
