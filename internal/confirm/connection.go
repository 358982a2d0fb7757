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
	session *session.Session
	config  Config
	lessons lessons
	heard   atomic.Int64 // when the broker last answered, in nanoseconds since 1970
	most    int          // the maximum number of lanes

	mu    sync.Mutex // guards lanes
	lanes map[laneKey]*lane
}

func newConnection(s *session.Session, config Config) *connection {
	c := &connection{session: s, config: config, lanes: make(map[laneKey]*lane)}
	var lowered <-chan struct{}
	c.most, lowered = s.Lasting()
	go func() {
		select {
		case <-lowered:
			c.retire()
		case <-s.Done():
		}
	}()
	return c
}

var errTooManyChannels = errors.New("the broker allows fewer channels, connecting again")

// retire ends the session when the broker has answered all messages in flight, or after the time of
// silence. The next session has fewer lanes.
func (c *connection) retire() {
	c.mu.Lock()
	lanes := slices.Collect(maps.Values(c.lanes))
	c.mu.Unlock()
	enough := make(chan struct{})
	defer time.AfterFunc(silence, func() { close(enough) }).Stop()
	for _, l := range lanes {
		l.drain(enough)
	}
	c.session.Drop(errTooManyChannels)
}

// try sends a message once. again is true if another try can succeed.
func (c *connection) try(ctx context.Context, m *Message) (again bool, err error) {
	peer := Peer{User: c.session.User, Version: c.session.Version(), FrameSize: c.session.FrameSize(), Generation: c.session.Generation}
	if err := cmp.Or(m.Path.Fit(peer), c.lessons.checkSize(m)); err != nil {
		return false, err
	}
	if m.Exchange, m.Key, err = m.Path.Route(); err != nil {
		return false, err
	}
	l := c.lane(m)
	answer := l.send(ctx, m)
	if answer != confirmed && m.Setup.Exchange(m.Exchange).Optional && detour(m, l, answer) {
		return true, nil
	}
	switch answer {
	case confirmed:
		return false, nil
	case returned:
		return c.unroutable(ctx, m)
	case nacked:
		m.Nacked = true
		return !m.NackIsFinal, ErrNacked
	case unanswered:
		return c.blame(ctx, m, l)
	case abandoned:
		m.MaybeSent = true
		return true, cmp.Or(c.obstacle(l, m), ErrOutcomeUnknown)
	case unsent:
		if isClosed(l.ended) {
			return true, l.reason
		}
	}
	return true, c.obstacle(l, m)
}

// detour gives a message another route if its optional exchange has refused it.
func detour(m *Message, l *lane, answer answer) bool {
	var reason error
	switch answer {
	case returned:
		reason = ErrUnroutable
	case nacked:
		reason = ErrNacked
	case unanswered:
		<-l.ended
		refused := refusalOf(l.reason)
		if refused == nil || refused.Code != amqp.AccessRefused && refused.Code != amqp.NotFound {
			return false
		}
		m.MaybeSent = m.MaybeSent || !l.isToBlame(m, refused)
		reason = session.Explain(refused)
	case unsent, confirmed, abandoned:
		return false
	}
	m.Path.Avoid(reason)
	return true
}

// isToBlame reports whether the broker has certainly ended the lane over this message.
func (l *lane) isToBlame(m *Message, refused *amqp.Error) bool {
	return l.open.Load() == 1 || names(refused, m.Key)
}

// obstacle returns why a message on a lane is not confirmed, if that is known.
func (c *connection) obstacle(l *lane, m *Message) error {
	if l.silent.Load() && c.blocked() == nil {
		return fmt.Errorf("ladder: exchange %q does not answer", m.Exchange)
	}
	return c.blocked()
}

// lane returns the lane for a message, and opens it if necessary.
func (c *connection) lane(m *Message) *lane {
	key := laneKey{exchange: m.Exchange, alone: m.Alone || c.lessons.wasRefused(m.Destination)}
	if m.Setup.Exchange(m.Exchange).Shared {
		key.group = 1 + int(crc32.ChecksumIEEE([]byte(m.Destination))%sharedLanes)
	}
	if m.crashes > 0 {
		key = quarantine
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lanes[key] == nil && len(c.lanes) >= c.own() {
		key = c.common(key)
	}
	l := c.lanes[key]
	if l == nil || isClosed(l.ended) {
		l = newLane(c, key)
		c.lanes[key] = l
	}
	return l
}

// own returns how many lanes may serve a single exchange. One of the others is the quarantine, and
// the rest are common.
func (c *connection) own() int { return (c.most - 1) / 2 }

// common returns a lane that several exchanges share, because the broker allows few channels.
func (c *connection) common(key laneKey) laneKey {
	if key.alone {
		return quarantine
	}
	hash := crc32.ChecksumIEEE(fmt.Append(nil, key.exchange, key.group))
	return laneKey{common: 1 + int(hash%uint32(c.most-1-c.own()))}
}

// blocked returns ErrBlocked with the broker's reason while it blocks the connection.
func (c *connection) blocked() error {
	if until, reason := c.session.Blocked(); until != nil {
		return fmt.Errorf("%w: %s", ErrBlocked, reason)
	}
	return nil
}

// ready waits until a message can be written. It returns false if ctx ends first, or if the setup
// fails: an exchange without its bindings would park the message.
func (c *connection) ready(ctx context.Context, m *Message) bool {
	for {
		if c.session.SetUp(ctx, m.Setup) != nil {
			return false
		}
		until, _ := c.session.Blocked()
		if until == nil {
			return true
		}
		if !happens(until, ctx.Done()) {
			return false
		}
	}
}

// unroutable handles a message that the broker has returned.
func (c *connection) unroutable(ctx context.Context, m *Message) (again bool, err error) {
	err = fmt.Errorf("%w: exchange %q, routing key %q", ErrUnroutable, m.Exchange, m.Key)
	if m.cameBack || !m.Setup.Exchange(m.Exchange).Bound {
		return false, err
	}
	m.cameBack = true
	return c.setUpAgain(ctx, m, err)
}

// blame handles a message that had no answer when its lane ended. The message itself may be the
// reason.
func (c *connection) blame(ctx context.Context, m *Message, l *lane) (again bool, err error) {
	<-l.ended
	refused := refusalOf(l.reason)
	certain := l.isToBlame(m, refused)
	switch {
	case refused == nil:
	case c.lessons.learnSize(refused):
		if err := c.lessons.checkSize(m); err != nil {
			return false, err
		}
	case !refused.Recover: // it closed the connection, and does not say over which channel
		m.crashes++
		if m.crashes > 2 { // twice in quarantine
			m.MaybeSent = true
			return false, fmt.Errorf("%w: %w", ErrInvalidMessage, refused)
		}
	case refused.Code == amqp.NotFound && m.Setup.Exchange(m.Exchange).Declared:
		m.MaybeSent = m.MaybeSent || !certain
		return c.setUpAgain(ctx, m, session.Explain(refused))
	case certain && refused.Code == amqp.AccessRefused:
		c.lessons.remember(m.Destination) // other messages to it will be refused too
		return false, session.Explain(refused)
	case certain && refused.Code == amqp.NotFound:
		return false, session.Explain(refused)
	case certain:
		return false, fmt.Errorf("%w: %w", ErrInvalidMessage, refused)
	case mayConcern(refused, m.Key) || m.spared:
		m.Alone = true
	default:
		m.spared = true // it was not this message's fault; if it happens again, send it alone
	}
	m.MaybeSent = true
	return true, fmt.Errorf("%w: %w", ErrOutcomeUnknown, l.reason)
}

// setUpAgain declares again what a message needs, after it failed with err.
func (c *connection) setUpAgain(ctx context.Context, m *Message, err error) (again bool, _ error) {
	if failed := c.session.SetUpAgain(ctx, m.Setup, m.written, err); failed != nil && ctx.Err() == nil {
		return !session.Refused(failed), failed
	}
	return true, err
}
