package confirm

import (
	"context"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// RabbitMQ refuses a message by closing its channel, or the whole connection, and seldom says which
// message it means. This file finds the cause: it sends the unconfirmed messages again, each alone.
// That takes a round trip for each, so many suspects are first tried in small groups.

// A suspicion records which refusals a message may have caused. It lasts for one publish.
type suspicion struct {
	isolation  isolation
	quarantine quarantine
	// excused is true once a refusal that named another routing key has closed the message's
	// channel. At the second such refusal, the message is isolated, so that it gets through.
	excused bool
}

// An isolation is the result of refusals that have closed a message's channel, or of a return that
// may be another message's. An isolated message uses a separate channel of its exchange, or the
// quarantine channel if the broker allows no more channels.
type isolation int

const (
	notIsolated     isolation = iota
	isolatedInGroup           // with up to suspectWindow messages in flight
	isolatedAlone
)

// maxSuspectsAlone is the largest number of suspects that skip isolatedInGroup.
const maxSuspectsAlone = 32

// A quarantine is the result of refusals that have closed a message's connection. The quarantined
// messages of all exchanges share one channel, so that a message that is alone there has no other
// suspect beside it.
type quarantine int

const (
	notQuarantined     quarantine = iota
	quarantinedInGroup            // with up to suspectWindow messages in flight
	quarantinedAlone
	quarantinedForLastTry // also alone; if the connection closes again, the publish fails
)

// mustGoAlone reports whether a message needs an isolated channel with no other message in flight.
func (c *connection) mustGoAlone(m *Message) bool {
	return m.Alone ||
		m.suspicion.isolation == isolatedAlone ||
		m.suspicion.quarantine >= quarantinedAlone ||
		c.limits.wasRefused(m.Destination)
}

// handleChannelClose decides whether to retry a message that was unconfirmed when its channel
// closed. The message itself may have caused the close.
func (c *connection) handleChannelClose(ctx context.Context, m *Message, pc *publishChannel) (retry bool, err error) {
	<-pc.closed
	refused := asPublishRefusal(pc.closeErr)
	isCause := pc.wasClosedBecauseOf(m, refused)
	switch {
	case refused == nil: // no message is at fault, as in a network failure
	case c.limits.recordMaxSize(refused): // the size shows which message is at fault
		if err := c.limits.checkSize(m); err != nil {
			return false, err
		}
	case !refused.Recover: // the broker has closed the whole connection
		if m.suspicion.quarantine == quarantinedForLastTry {
			m.MaybeSent = true
			return false, fmt.Errorf("%w: %w", ErrInvalidMessage, refused)
		}
		m.suspicion.recordConnectionClose(isCause)
	case refused.Code == amqp.NotFound && m.Setup.Exchange(m.Exchange).Declared:
		m.MaybeSent = m.MaybeSent || !isCause
		return c.setUpAgain(ctx, m, session.Explain(refused))
	case isCause:
		return false, c.failRefused(m, refused)
	default:
		m.suspicion.recordChannelClose(mayConcernKey(refused, m.Key), pc.unconfirmed.Load())
	}
	m.MaybeSent = true
	return true, fmt.Errorf("%w: %w", ErrOutcomeUnknown, pc.closeErr)
}

// wasClosedBecauseOf reports whether m certainly caused the broker to close the channel: m was the
// only unconfirmed message, or the broker's error names its routing key. If the whole connection
// was closed, the result only clears the other messages of this channel.
func (pc *publishChannel) wasClosedBecauseOf(m *Message, refused *amqp.Error) bool {
	return pc.unconfirmed.Load() == 1 || mentionsKey(refused, m.Key)
}

// failRefused returns the error of a message that has certainly caused a refusal.
func (c *connection) failRefused(m *Message, refused *amqp.Error) error {
	switch refused.Code {
	case amqp.AccessRefused:
		c.limits.recordRefused(m.Destination) // its next messages go alone for a while
		return session.Explain(refused)
	case amqp.NotFound:
		return session.Explain(refused)
	default:
		return fmt.Errorf("%w: %w", ErrInvalidMessage, refused)
	}
}

// recordChannelClose records a refusal on a channel that had the given number of unconfirmed
// messages. mayBeCause is false if the broker has named another routing key.
func (s *suspicion) recordChannelClose(mayBeCause bool, suspects int64) {
	switch {
	case !mayBeCause && !s.excused:
		s.excused = true
	case suspects > maxSuspectsAlone:
		s.isolation = isolatedInGroup
	default:
		s.isolation = isolatedAlone
	}
}

// recordConnectionClose records a refusal that has closed the connection. Even the only suspect of
// a channel gets two more tries, because a message on any other channel may be the cause.
func (s *suspicion) recordConnectionClose(onlySuspect bool) {
	switch {
	case s.quarantine == quarantinedAlone:
		s.quarantine = quarantinedForLastTry
	case s.quarantine == quarantinedInGroup || onlySuspect:
		s.quarantine = quarantinedAlone
	default:
		s.quarantine = quarantinedInGroup
	}
}
