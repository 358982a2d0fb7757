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

// A connection sends messages over the publish channels of one session.
type connection struct {
	session        *session.Session
	config         Config
	limits         knownLimits
	progress       progress
	lastResponseAt atomic.Int64 // when the broker last answered, in nanoseconds since 1970
	largeBytes     atomic.Int64 // the total size of the large bodies in flight; see largeBody
	windowBytes    atomic.Int64 // the same for all bodies
	largeSends     atomic.Int64 // the attempts with a large body, including those that wait for a slot
	maxChannels    int
	alarm          *alarmCheck // nil unless the previous connection has ended in an alarm

	bccWarning sync.Once

	mu               sync.Mutex // guards the fields below
	channels         map[channelKey]*publishChannel
	bccTests         map[string]*bccTest // by exchange
	roundTripDone    chan struct{}       // the newest result of nextRoundTrip
	roundTripPending bool                // that round trip has not begun yet
}

func newConnection(s *session.Session, config Config) *connection {
	c := &connection{
		session:  s,
		config:   config,
		channels: make(map[channelKey]*publishChannel),
		bccTests: make(map[string]*bccTest),
	}
	var lowered <-chan struct{}
	c.maxChannels, lowered = s.ChannelLimit()
	go func() {
		select {
		case <-lowered:
			c.drainAndDrop(stallTimeout, errTooManyChannels) // the next session obeys the new limit
		case <-s.Done():
		}
	}()
	return c
}

var errTooManyChannels = errors.New("the broker allows fewer channels, connecting again")

// drainAndDrop lets the messages in flight get their confirms, so that they need not be sent again.
// It drops the session afterwards, or when the limit has passed.
func (c *connection) drainAndDrop(limit time.Duration, reason error) {
	c.mu.Lock()
	channels := slices.Collect(maps.Values(c.channels))
	c.mu.Unlock()
	timeout := make(chan struct{})
	defer time.AfterFunc(limit, func() { close(timeout) }).Stop()
	var inFlight []*attempt
	for _, pc := range channels {
		inFlight = append(inFlight, pc.window.drain()...)
	}
	for _, a := range inFlight {
		awaitClosed(a.done, timeout)
	}
	c.session.Drop(reason)
}

var errMaybeReturned = fmt.Errorf("%w: the broker has returned this message, or another with the same MessageId", ErrOutcomeUnknown)

// sendOnce makes one attempt to send a message. It returns true if another attempt can succeed.
func (c *connection) sendOnce(ctx context.Context, m *Message) (retry bool, err error) {
	if m.Source != nil {
		if err := m.Source.CheckDeliveries(ctx, c.session); err != nil {
			return false, err
		}
	}
	if len(m.Publishing.Body) >= largeBody { // count it before the next message of a batch begins
		c.largeSends.Add(1)
		defer c.largeSends.Add(-1)
	}
	peer := Peer{
		User:           c.session.User,
		Version:        c.session.Version(),
		FrameSize:      c.session.FrameSize(),
		Generation:     c.session.Generation,
		HasLargeBodies: c.largeSends.Load() > 0,
	}
	if err := cmp.Or(m.Path.Fit(peer), c.limits.checkSize(m)); err != nil {
		return false, err
	}
	if m.Exchange, m.Key, err = m.Path.Route(); err != nil {
		return false, err
	}
	c.startAlarmCheck(m.Exchange, m.Key)
	// Don't wait yet, so that the messages of a batch share a round trip, and channels open meanwhile.
	binding := c.session.BindRoute(m.Setup, m.Key) //nolint:contextcheck // other messages share the work
	pc := c.channelFor(m)
	m.bccTest = pc.bccTestFor(m) //nolint:contextcheck // other messages share the test
	outcome := pc.send(ctx, m)
	if outcome != confirmed && m.Setup.Exchange(m.Exchange).Optional && rerouteIfRefused(m, pc, outcome) {
		return true, nil
	}
	switch outcome {
	case confirmed:
		return false, nil
	case returned:
		return c.handleReturn(ctx, m)
	case maybeReturned:
		m.MaybeSent = true
		m.suspicion.isolation = isolatedAlone
		return true, errMaybeReturned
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
		if ctx.Err() != nil {
			return true, cmp.Or(c.stallErr(pc, m), pc.whyUnsent(m, binding))
		}
	}
	return true, c.stallErr(pc, m)
}

// whyUnsent returns what a message was waiting for when its time ran out, or nil if that is unknown.
// binding is the result of Session.BindRoute.
func (pc *publishChannel) whyUnsent(m *Message, binding <-chan struct{}) error {
	isUnbound := binding != nil && !isClosed(binding)
	switch {
	case isUnbound && m.Relay == nil: // a relay needs ErrBacklog, for which it counts no attempt
		return errDeclaring
	case pc.isBacklogFor(m):
		return ErrBacklog
	case !pc.isOpenFor(m):
		return errOpeningChannel
	}
	return nil
}

// isOpenFor reports whether the channel is open, and the message's BCC test has ended.
func (pc *publishChannel) isOpenFor(m *Message) bool {
	return isClosed(pc.opened) && !m.bccTest.isPending()
}

// isBacklogFor reports whether an unsent message has only waited behind others on this channel.
func (pc *publishChannel) isBacklogFor(m *Message) bool {
	if !m.behindOthers || !pc.isOpenFor(m) {
		return false
	}
	if m.Relay != nil { // a relay must not take a dead queue for a backlog
		return time.Since(time.Unix(0, pc.window.confirmedAt.Load())) < stallTimeout
	}
	return true
}

// rerouteIfRefused reports whether the broker has refused a message. If so, it asks the message's
// Path to choose another route. Call it only if the message has a fallback route.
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
		if refused == nil {
			return false
		}
		if refused.Code != amqp.AccessRefused && refused.Code != amqp.NotFound {
			return false
		}
		m.MaybeSent = m.MaybeSent || !pc.wasClosedBecauseOf(m, refused)
		reason = session.Explain(refused)
	case unsent, confirmed, maybeReturned, abandoned:
		return false
	}
	m.Path.Avoid(reason)
	return true
}

// stallErr returns why a message gets no confirm, or nil if no reason is known.
func (c *connection) stallErr(pc *publishChannel, m *Message) error {
	if pc.stalled.Load() && c.blockedErr() == nil {
		return fmt.Errorf("ladder: exchange %q does not answer", m.Exchange)
	}
	return c.blockedErr()
}

func (c *connection) channelFor(m *Message) *publishChannel {
	isolated := m.suspicion.isolation != notIsolated || c.mustGoAlone(m)
	key := channelKey{exchange: m.Exchange, isolated: isolated}
	if m.Setup.Exchange(m.Exchange).MultiQueue {
		key.group = 1 + int(crc32.ChecksumIEEE([]byte(m.Destination))%destinationGroups)
	}
	if m.suspicion.quarantine != notQuarantined {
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

// maxDedicatedChannels returns how many channels may be dedicated to one exchange each. One more
// channel is the quarantine channel, which is isolated and takes the messages that the broker is
// likely to refuse. The rest are overflow channels, shared by further exchanges.
func (c *connection) maxDedicatedChannels() int { return (c.maxChannels - 1) / 2 }

// overflowKey maps a channelKey to a shared channel, for use when all dedicated channels are taken.
func (c *connection) overflowKey(key channelKey) channelKey {
	if key.isolated {
		return quarantineKey
	}
	hash := crc32.ChecksumIEEE(fmt.Append(nil, key.exchange, key.group))
	return channelKey{overflow: 1 + int(hash%uint32(c.maxChannels-1-c.maxDedicatedChannels()))}
}

// blockedErr returns ErrBlocked with the broker's reason while the broker blocks the connection.
func (c *connection) blockedErr() error {
	if until, reason := c.session.Blocked(); until != nil {
		return fmt.Errorf("%w: %s", ErrBlocked, reason)
	}
	return nil
}

// awaitWritable waits until m.Setup has run and the connection is not blocked. It returns false if
// ctx ends first or the Setup fails. Do not write m in that case: the exchange may still lack its
// bindings, so m could end up in the parking queue for unroutable messages.
func (c *connection) awaitWritable(ctx context.Context, m *Message) bool {
	if c.alarm != nil && !awaitClosed(c.alarm.done, ctx.Done()) {
		return false
	}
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

// handleReturn handles a message that the broker has returned as unroutable. If m.Setup creates
// bindings for the exchange, the Setup runs again and the message gets one retry.
func (c *connection) handleReturn(ctx context.Context, m *Message) (retry bool, err error) {
	err = fmt.Errorf("%w: exchange %q, routing key %q", ErrUnroutable, m.Exchange, m.Key)
	if m.returnedBefore || !m.Setup.Exchange(m.Exchange).Bound {
		return false, err
	}
	m.returnedBefore = true
	return c.setUpAgain(ctx, m, err)
}

func (c *connection) setUpAgain(ctx context.Context, m *Message, err error) (retry bool, _ error) {
	if failed := c.session.SetUpAgain(ctx, m.Setup, m.writtenAt, err); failed != nil && ctx.Err() == nil {
		return !session.Refused(failed), failed
	}
	return true, err
}
