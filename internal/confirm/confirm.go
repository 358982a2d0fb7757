// Package confirm publishes messages, and retries until the broker confirms them.
//
// A Client has one connection, with a separate channel for each exchange. RabbitMQ closes a channel
// when it refuses a publish, and stops reading from a channel whose queue does not answer. Separate
// channels keep messages to other exchanges unaffected. For the same reason, messages to an
// exchange with several queues are spread over several channels, by destination.
package confirm

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// Package ladder exports these errors under the same names, and documents them there.
var (
	ErrInvalidMessage  = errors.New("ladder: invalid message")
	ErrMessageTooLarge = errors.New("ladder: message too large")
	ErrNacked          = errors.New("ladder: nacked by the broker")
	ErrUnroutable      = errors.New("ladder: returned by the broker as unroutable")
	ErrBlocked         = errors.New("ladder: connection blocked by the broker")
	ErrOutcomeUnknown  = errors.New("ladder: outcome unknown")
)

// ErrBacklog means that time ran out while a message waited behind others on a working channel. It
// wraps session.ErrNotConnected, for which programs test, but leaves out that error's text.
var ErrBacklog = fmt.Errorf("ladder: not sent because of a backlog: messages are published faster than the broker confirms them%.0w", session.ErrNotConnected)

// A Message is a message to send, and the state of sending it.
type Message struct {
	Publishing amqp.Publishing
	// ZeroPriority sends a Publishing.Priority of 0, which amqp091-go would omit.
	ZeroPriority bool
	// Destination names the message's final recipient. If the broker refuses a message for lack of
	// permission, other messages with the same Destination are sent alone for ten seconds.
	Destination string
	Path        Path
	// Setup declares what the message needs on the broker.
	Setup Setup
	// NackIsFinal makes Send return the first ErrNacked instead of trying again until ctx ends.
	NackIsFinal bool
	// Relay is the relay of package timer that sends the message, or nil for any other caller.
	Relay *Relay
	// Source has received the original of which the message is a copy, and can be nil. Once Source
	// has lost its deliveries, another client may have removed the original. Send then makes no
	// further attempt, and returns session.ErrDeliveriesLost.
	Source *session.Session
	// Alone sends the message on an isolated channel while no other is in flight there, so that a
	// refusal affects no other message. See connection.mustGoAlone for the other cases.
	Alone bool
	// WantsBCC says that Path.Stamp adds an optional header BCC if MayAddBCC reports true.
	WantsBCC bool
	// Enqueued, if not nil, receives one value when the message is queued for writing. To keep
	// messages in order, wait for that value before sending the next message. Enqueued must have
	// room for the value.
	Enqueued chan<- struct{}

	// Send sets the following fields.

	// Exchange and Key, the routing key, are what Path.Route returned for the last attempt.
	Exchange, Key string
	// Attempts is the number of times the message was handed to a connection.
	Attempts int
	// MaybeSent is true if the message may have reached the broker, although no confirm arrived.
	MaybeSent bool
	// Nacked is true if the broker has answered with basic.nack.
	Nacked bool

	writtenAt      time.Time // when the last attempt was written
	behindOthers   bool      // the last attempt found other messages on its channel
	returnedBefore bool
	suspicion      suspicion
	bccTest        *bccTest // for the last attempt, or nil
}

// A Relay is a caller that needs to know the outcome of each message, even if a queue is slow. Its
// messages differ from others in three ways:
//
//   - A message that was written waits for its confirm after ctx has ended. The wait ends when Stop
//     is closed, or no earlier message was answered for stallTimeout.
//   - A message therefore keeps its turn for a slot, however near its deadline is.
//   - A message that was not written fails with ErrBacklog only if its channel still gets confirms.
type Relay struct {
	Stop <-chan struct{}
}

// SignalEnqueued notifies m.Enqueued. Further calls do nothing. The caller must be the goroutine
// that sends m.
func (m *Message) SignalEnqueued() {
	if m.Enqueued != nil {
		m.Enqueued <- struct{}{}
		m.Enqueued = nil
	}
}

// A Path decides where to publish a message.
type Path interface {
	// Fit checks the message against the limits of a connection, such as its frame size, and may
	// adapt the message to them. Send calls Fit before each attempt.
	Fit(Peer) error
	// Route returns the exchange and the routing key, and must have no side effects. The result can
	// depend on the time, so Send calls Route again right before the write, in another goroutine.
	Route() (exchange, key string, err error)
	// Stamp returns the routing key, properties and headers to publish, which can depend on the
	// time and on Message.Exchange. It gets the key from Route, which it may move into the header
	// CC. Send calls Stamp right before the write. Stamp must have no side effects.
	Stamp(key string) (routingKey string, msg amqp.Publishing)
	// Avoid asks the Path to choose another route, because the exchange has refused the message or
	// does not answer. Avoid is called only if Exchange.Optional is true. The call can come from
	// another goroutine, even after Send has returned.
	Avoid(reason error)
}

// A Setup declares what messages need on the broker. Equal values are the same setup.
type Setup interface {
	session.Setup
	Exchange(name string) Exchange
}

// An Exchange is what a Setup knows about an exchange.
type Exchange struct {
	// Declared is true if SetUp declares the exchange.
	Declared bool
	// Bound is true if SetUp creates bindings that match every message to the exchange. If the
	// broker returns a message as unroutable, running SetUp again can then help.
	Bound bool
	// MultiQueue is true if the exchange routes messages to several queues by their destination.
	MultiQueue bool
	// Optional is true if messages have a fallback route. The fallback is used if the broker
	// refuses a message, or does not confirm it within ten seconds, even during a resource alarm.
	//
	// A held message's Expiration starts at the broker, so the message must not arrive late. After
	// those ten seconds, the socket is therefore reset, and the next connection waits for the end
	// of the alarm before it writes a message; see alarmCheck.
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
	// Generation numbers the successive connections of a Client, from 1. It is 0 for any other
	// connection, such as a temporary one that retries a refused publish.
	Generation uint64
	// HasLargeBodies is true if this message, or another that is being sent, is so large that it could
	// need many seconds on a slow line.
	HasLargeBodies bool
}

// A Sender sends messages until they are confirmed. Client is the real implementation, and package
// laddertest has a fake that needs no broker.
type Sender interface {
	// Send returns nil when the broker has confirmed m. It retries until ctx ends, unless a retry
	// cannot help. The caller may change the message's body as soon as Send has returned.
	Send(ctx context.Context, m *Message) error
	// Ready waits until there is a connection and the setup has run. If the broker blocks the
	// connection, Ready returns nil without waiting for the setup. Ready fails at once if the
	// broker refuses the connection or the setup. If ctx ends first, the error says what was in the
	// way.
	Ready(ctx context.Context, setup Setup) error
	// Ping is like Ready, but also waits while the broker blocks the connection.
	Ping(ctx context.Context, setup Setup) error
	// HealthErr returns an error if messages with this Setup cannot be sent now.
	HealthErr(setup Setup) error
	// Healthy is like HealthErr, but also returns an error until the setup has succeeded on the
	// current connection. It starts the setup if necessary.
	Healthy(setup Setup) error
}
