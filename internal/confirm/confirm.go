// Package confirm sends messages to a broker until they are confirmed. It knows nothing about
// ladders.
//
// A Client has one connection, with a separate channel for each exchange. If an exchange has
// several queues, each group of its destinations has a channel. RabbitMQ closes a channel when it
// refuses a publish, and stops reading from one whose queue does not answer. Separate channels keep
// messages to other exchanges unaffected.
package confirm

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// Package ladder exports these under the same names, and documents them there.
var (
	ErrInvalidMessage  = errors.New("ladder: invalid message")
	ErrMessageTooLarge = errors.New("ladder: message too large")
	ErrNacked          = errors.New("ladder: nacked by the broker")
	ErrUnroutable      = errors.New("ladder: returned by the broker as unroutable")
	ErrBlocked         = errors.New("ladder: connection blocked by the broker")
	ErrOutcomeUnknown  = errors.New("ladder: outcome unknown")
)

// A Message is a message to send, and the state of sending it.
type Message struct {
	Publishing amqp.Publishing
	// Destination is the message's destination. If the broker refuses a message for lack of
	// permission, others to the same destination use a separate channel for ten seconds.
	Destination string
	Path        Path
	// Setup declares what the message needs on the broker.
	Setup Setup
	// NackIsFinal makes Send return the first ErrNacked instead of trying again until ctx ends.
	NackIsFinal bool
	// Alone sends the message on a lane for one message at a time, so that a refusal affects no
	// others. Send sets it too; see connection.blame.
	Alone bool
	// Begun, if not nil, gets one value when the message has its place in the order: messages sent
	// later come after it. It must have room for that value.
	Begun chan<- struct{}

	// Send sets the following fields.

	// Exchange and Key are where the last attempt went.
	Exchange, Key string
	// Attempts is the number of times the message was handed to a connection.
	Attempts int
	// MaybeSent is true if the broker may have the message although it did not confirm it.
	MaybeSent bool
	// Nacked is true if the broker has answered with basic.nack.
	Nacked bool

	writtenAt          time.Time // time of the last attempt
	interruptedByOther bool      // its lane ended once because of another message
	connectionCloses   int       // how often the broker closed the connection while this was in flight
	returnedBefore     bool
}

// Begin tells Begun, unless it has been told before. Only the goroutine that sends m may call it.
func (m *Message) Begin() {
	if m.Begun != nil {
		m.Begun <- struct{}{}
		m.Begun = nil
	}
}

// A Path decides where to publish a message.
type Path interface {
	// Fit checks the message for a connection, and may change it. Send calls it before each
	// attempt.
	Fit(Peer) error
	// Route returns the exchange and the routing key. Send calls it again right before the write,
	// in another goroutine, because the result can depend on the time. It must not change anything.
	Route() (exchange, key string, err error)
	// Stamp returns the message as it is written now to the Exchange of the Message. It must not
	// change anything.
	Stamp() amqp.Publishing
	// Avoid is called when an optional exchange refuses the message or does not answer. That can be
	// in another goroutine, and after Send has returned.
	Avoid(reason error)
}

// A Setup declares what messages need on the broker. Equal values are the same setup.
type Setup interface {
	session.Setup
	// Exchange describes an exchange.
	Exchange(name string) Exchange
}

// An Exchange is what a Setup knows about an exchange.
type Exchange struct {
	// Declared is true if SetUp declares it.
	Declared bool
	// Bound is true if SetUp binds the exchange for all messages that go there. If a message is
	// returned, running SetUp again can then help.
	Bound bool
	// Shared is true if the exchange routes messages to several queues by their destination.
	Shared bool
	// Optional is true if messages can take another route. They do so if the broker refuses them,
	// or leaves them unanswered for ten seconds, even in an alarm.
	Optional bool
}

// A Peer describes a connection and its broker.
type Peer struct {
	// User is the user that logged in, or "" if it is unknown.
	User string
	// Version is the broker's version, such as "4.3.6".
	Version string
	// FrameSize is the maximum frame size in bytes; 0 means no limit.
	FrameSize int
	// Generation counts the connections of a Client, from 1. It is 0 for any other connection.
	Generation uint64
}

// A Sender sends messages until they are confirmed. Client implements it with a broker, and package
// laddertest without one.
type Sender interface {
	// Send returns nil when the broker has confirmed m. It retries until ctx ends, unless a retry
	// cannot help. The caller may change the message's body as soon as Send has returned.
	Send(ctx context.Context, m *Message) error
	// Ready waits for a connection, and until setup has run. It does not wait for setup while the
	// broker blocks the connection. If ctx ends first, the error has the reason. If the broker
	// refuses the connection or setup, Ready returns at once.
	Ready(ctx context.Context, setup Setup) error
	// Ping is like Ready, but also waits while the broker blocks the connection.
	Ping(ctx context.Context, setup Setup) error
	// HealthErr returns why no message that needs setup can be sent at the moment, or nil.
	HealthErr(setup Setup) error
	// Healthy is like HealthErr, but also returns an error until setup has succeeded on the present
	// connection. It starts setup if necessary.
	Healthy(setup Setup) error
}
