package confirm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// A connection sends messages over the lanes of one session.
type connection struct {
	session        *session.Session
	config         Config
	limits         knownLimits
	lastResponseAt atomic.Int64 // when the broker last answered, in nanoseconds since 1970
	maxChannels    int          // the maximum number of lanes

	mu       sync.Mutex // guards lanes
	channels map[channelKey]*publishChannel
}

func newConnection(s *session.Session, config Config) *connection {
	c := &connection{session: s, config: config, channels: make(map[channelKey]*publishChannel)}
	var lowered <-chan struct{}
	c.maxChannels, lowered = s.Lasting()
	go func() {
		select {
		case <-lowered:
			c.drainAndDrop()
		case <-s.Done():
		}
	}()
	return c
}

var errTooManyChannels = errors.New("the broker allows fewer channels, connecting again")

// drainAndDrop ends the session when the broker has answered all messages in flight, or after the time of
// silence. The next session has fewer lanes.
func (c *connection) drainAndDrop() {
	c.mu.Lock()
	channels := slices.Collect(maps.Values(c.channels))
	c.mu.Unlock()
	timeout := make(chan struct{})
	defer time.AfterFunc(stallTimeout, func() { close(timeout) }).Stop()
	for _, pc := range channels {
		pc.drain(timeout)
	}
	c.session.Drop(errTooManyChannels)
}

// sendOnce sends a message once. again is true if another try can succeed.
func (c *connection) sendOnce(ctx context.Context, m *Message) (retry bool, err error) {
	peer := Peer{User: c.session.User, Version: c.session.Version(), FrameSize: c.session.FrameSize(), Generation: c.session.Generation}
	if err := cmp.Or(m.Path.Fit(peer), c.limits.checkSize(m)); err != nil {
		return false, err
	}
	if m.Exchange, m.Key, err = m.Path.Route(); err != nil {
		return false, err
	}
	pc := c.channelFor(m)
	outcome := pc.send(ctx, m)
	if outcome != confirmed && m.Setup.Exchange(m.Exchange).Optional && rerouteIfRefused(m, pc, outcome) {
		return true, nil
	}
	switch outcome {
	case confirmed:
		return false, nil
	case returned:
		return c.handleReturn(ctx, m)
	case nacked:
		m.Nacked = true
		return !m.NackIsFinal, ErrNacked
	case channelClosed:
		return c.handleChannelClose(ctx, m, pc)
	case abandoned:
		m.MaybeSent = true
		return true, cmp.Or(c.stallErr(pc, m), ErrOutcomeUnknown)
	case unsent:
		if isClosed(pc.closed) {
			return true, pc.closeErr
		}
	}
	return true, c.stallErr(pc, m)
}

// rerouteIfRefused gives a message another route if its optional exchange has refused it.
func rerouteIfRefused(m *Message, pc *publishChannel, outcome outcome) bool {
	var reason error
	switch outcome {
	case returned:
		reason = ErrUnroutable
	case nacked:
		reason = ErrNacked
	case channelClosed:
		<-pc.closed
		refused := asPublishRefusal(pc.closeErr)
		if refused == nil || refused.Code != amqp.AccessRefused && refused.Code != amqp.NotFound {
			return false
		}
		m.MaybeSent = m.MaybeSent || !pc.wasClosedBecauseOf(m, refused)
		reason = session.Explain(refused)
	case unsent, confirmed, abandoned:
		return false
	}
	m.Path.Avoid(reason)
	return true
}

// wasClosedBecauseOf reports whether the broker has certainly ended the lane over this message.
func (pc *publishChannel) wasClosedBecauseOf(m *Message, refused *amqp.Error) bool {
	return pc.unconfirmed.Load() == 1 || mentionsKey(refused, m.Key)
}

// stallErr returns why a message on a lane is not confirmed, if that is known.
func (c *connection) stallErr(pc *publishChannel, m *Message) error {
	if pc.stalled.Load() && c.blockedErr() == nil {
		return fmt.Errorf("ladder: exchange %q does not answer", m.Exchange)
	}
	return c.blockedErr()
}

// channelFor returns the lane for a message, and opens it if necessary.
func (c *connection) channelFor(m *Message) *publishChannel {
	key := channelKey{exchange: m.Exchange, isolated: m.Alone || c.limits.wasRefused(m.Destination)}
	if m.Setup.Exchange(m.Exchange).Shared {
		key.group = 1 + int(crc32.ChecksumIEEE([]byte(m.Destination))%destinationGroups)
	}
	if m.connectionCloses > 0 {
		key = quarantineKey
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.channels[key] == nil && len(c.channels) >= c.maxDedicatedChannels() {
		key = c.overflowKey(key)
	}
	pc := c.channels[key]
	if pc == nil || isClosed(pc.closed) {
		pc = newPublishChannel(c, key)
		c.channels[key] = pc
	}
	return pc
}

// maxDedicatedChannels returns how many lanes may serve a single exchange. One of the others is the quarantine, and
// the rest are common.
func (c *connection) maxDedicatedChannels() int { return (c.maxChannels - 1) / 2 }

// overflowKey returns a lane that several exchanges share, because the broker allows few channels.
func (c *connection) overflowKey(key channelKey) channelKey {
	if key.isolated {
		return quarantineKey
	}
	hash := crc32.ChecksumIEEE(fmt.Append(nil, key.exchange, key.group))
	return channelKey{overflow: 1 + int(hash%uint32(c.maxChannels-1-c.maxDedicatedChannels()))}
}

// blockedErr returns ErrBlocked with the broker's reason while it blocks the connection.
func (c *connection) blockedErr() error {
	if until, reason := c.session.Blocked(); until != nil {
		return fmt.Errorf("%w: %s", ErrBlocked, reason)
	}
	return nil
}

// awaitWritable waits until a message can be written. It returns false if ctx ends first, or if the setup
// fails: an exchange without its bindings would park the message.
func (c *connection) awaitWritable(ctx context.Context, m *Message) bool {
	for {
		if c.session.SetUp(ctx, m.Setup) != nil {
			return false
		}
		until, _ := c.session.Blocked()
		if until == nil {
			return true
		}
		if !awaitClosed(until, ctx.Done()) {
			return false
		}
	}
}

// handleReturn handles a message that the broker has returned.
func (c *connection) handleReturn(ctx context.Context, m *Message) (retry bool, err error) {
	err = fmt.Errorf("%w: exchange %q, routing key %q", ErrUnroutable, m.Exchange, m.Key)
	if m.returnedBefore || !m.Setup.Exchange(m.Exchange).Bound {
		return false, err
	}
	m.returnedBefore = true
	return c.setUpAgain(ctx, m, err)
}

// handleChannelClose handles a message that had no answer when its lane ended. The message itself may be the
// reason.
func (c *connection) handleChannelClose(ctx context.Context, m *Message, pc *publishChannel) (retry bool, err error) {
	<-pc.closed
	refused := asPublishRefusal(pc.closeErr)
	isCause := pc.wasClosedBecauseOf(m, refused)
	switch {
	case refused == nil:
	case c.limits.recordMaxSize(refused):
		if err := c.limits.checkSize(m); err != nil {
			return false, err
		}
	case !refused.Recover: // it closed the connection, and does not say over which channel
		m.connectionCloses++
		if m.connectionCloses > 2 { // twice in quarantine
			m.MaybeSent = true
			return false, fmt.Errorf("%w: %w", ErrInvalidMessage, refused)
		}
	case refused.Code == amqp.NotFound && m.Setup.Exchange(m.Exchange).Declared:
		m.MaybeSent = m.MaybeSent || !isCause
		return c.setUpAgain(ctx, m, session.Explain(refused))
	case isCause && refused.Code == amqp.AccessRefused:
		c.limits.recordRefused(m.Destination) // other messages to it will be refused too
		return false, session.Explain(refused)
	case isCause && refused.Code == amqp.NotFound:
		return false, session.Explain(refused)
	case isCause:
		return false, fmt.Errorf("%w: %w", ErrInvalidMessage, refused)
	case mayConcernKey(refused, m.Key) || m.interruptedByOther:
		m.Alone = true
	default:
		m.interruptedByOther = true // it was not this message's fault; if it happens again, send it alone
	}
	m.MaybeSent = true
	return true, fmt.Errorf("%w: %w", ErrOutcomeUnknown, pc.closeErr)
}

// setUpAgain declares again what a message needs, after it failed with err.
func (c *connection) setUpAgain(ctx context.Context, m *Message, err error) (retry bool, _ error) {
	if failed := c.session.SetUpAgain(ctx, m.Setup, m.writtenAt, err); failed != nil && ctx.Err() == nil {
		return !session.Refused(failed), failed
	}
	return true, err
}
