// Package session stays connected to a broker. It dials one of several URLs, and dials again when
// the connection ends. Each connection is a new [Session], so the delivery tags and confirms of
// different connections are never mixed up.
//
// The package knows nothing about ladders.
package session

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/internal/version"
)

// A Session is one connection to a broker.
type Session struct {
	// Generation numbers the sessions of a Reconnector, from 1.
	Generation uint64
	// Channel is set only in sessions that [Open] returns. Use Do for declarations and bindings.
	Channel *amqp.Channel
	// User is the user that logged in, or "" if the login mechanism does not reveal it.
	User string

	conn   *amqp.Connection
	socket *transport
	frames *headerFilter
	url    string
	config Config
	logger *slog.Logger

	openedAt   time.Time
	deliveries deliveryState

	slots       channelSlots
	idle        idleChannels
	reconnector *Reconnector // nil if no Reconnector owns the session
	roundTrip   atomic.Int64 // see RoundTrip

	lazySetups  atomic.Int32 // the setups whose left-out bindings are not all renewed yet
	mayFailOver bool         // see idleTimeouts.withOtherNode
	hasCalled   atomic.Bool  // see dropIfUnresponsive
	overdue     atomic.Value // see causedFailover
	needs       sync.Map     // the keys point to the functions given to KeepWhile

	setupMu sync.Mutex
	setups  map[Setup]*setupRun // the latest run of each setup

	renewing     sync.WaitGroup // the goroutine of renewTokens
	stopRenewing context.CancelFunc

	done         chan struct{}
	err          error // set before done is closed
	endedBlocked bool  // set before done is closed

	blockedMu     sync.Mutex    // guards blocked and blockedReason
	blocked       chan struct{} // non-nil while the broker blocks the connection; closed when it unblocks
	blockedReason string

	dropOnce   sync.Once
	dropReason error // the argument of the first call of Drop

	// timeoutCause is set when a call has timed out; see ExplainTimeout.
	timeoutCause atomic.Pointer[error]
	lateProbe    atomic.Pointer[chan struct{}] // see ProbeWrites
}

func (s *Session) start(ctx context.Context, generation uint64, logger *slog.Logger, events Events) *Session {
	s.Generation = generation
	s.openedAt = time.Now()
	s.logger = logger
	s.slots = newChannelSlots(int(s.conn.Config.ChannelMax))
	s.setups = make(map[Setup]*setupRun)
	s.done = make(chan struct{})
	s.User, _ = credentials(s.conn.Config.SASL)
	ctx, s.stopRenewing = context.WithCancel(context.WithoutCancel(ctx))
	// The channels are buffered because amqp091-go blocks until its errors are received.
	closed := s.conn.NotifyClose(make(chan *amqp.Error, 1))
	blockings := s.conn.NotifyBlocked(make(chan amqp.Blocking, 1))
	go s.watch(ctx, closed, blockings, events)
	s.renewing.Go(func() { s.renewTokens(ctx) })
	return s
}

func closeReason(err *amqp.Error) error {
	if err == nil {
		return errConnectionClosed
	}
	return err
}

var errConnectionClosed = errors.New("connection closed")

func (s *Session) watch(ctx context.Context, closed <-chan *amqp.Error, blockings <-chan amqp.Blocking, events Events) {
	for {
		select {
		case err := <-closed:
			s.end(closeReason(err), events)
			return
		case b, ok := <-blockings:
			if !ok {
				blockings = nil
				continue
			}
			s.setBlocked(b)
			if b.Active {
				s.Log(ctx, slog.LevelWarn, "ladder: an alarm of the broker blocks publishes and retries; free its memory or disk", "reason", b.Reason)
			} else {
				s.Log(ctx, slog.LevelInfo, "ladder: the broker's alarm has ended")
			}
			events.notifyBlocking(s.Generation, b)
		}
	}
}

func (s *Session) end(reason error, events Events) {
	s.Drop(reason)
	s.stopRenewing()
	s.err = s.dropReason
	s.config.Quota.lowerIfExceeded(s.err)
	if until, _ := s.Blocked(); until != nil {
		s.endedBlocked = true
		events.notifyBlocking(s.Generation, amqp.Blocking{})
	}
	s.setBlocked(amqp.Blocking{})
	close(s.done)
}

func (s *Session) setBlocked(b amqp.Blocking) {
	s.blockedMu.Lock()
	defer s.blockedMu.Unlock()
	switch {
	case b.Active && s.blocked == nil:
		s.blocked = make(chan struct{})
	case !b.Active && s.blocked != nil:
		close(s.blocked)
		s.blocked = nil
	}
	s.blockedReason = b.Reason
}

// Blocked returns a nil channel while the broker accepts publishes. While an alarm blocks the
// connection, Blocked returns a channel and the broker's reason. The channel is closed when the
// broker unblocks the connection or the session ends.
func (s *Session) Blocked() (until <-chan struct{}, reason string) {
	s.blockedMu.Lock()
	defer s.blockedMu.Unlock()
	return s.blocked, s.blockedReason
}

// EndedBlocked reports whether the session has ended during an alarm.
func (s *Session) EndedBlocked() bool { return isClosed(s.done) && s.endedBlocked }

// Done returns a channel that is closed when the session has ended.
func (s *Session) Done() <-chan struct{} { return s.done }

// Closed reports whether the session has ended or is ending. It can be true before Done is closed.
func (s *Session) Closed() bool { return s.conn.IsClosed() }

// Err waits until the session has ended, and returns the reason. A reason that comes from the
// broker or from amqp091-go is an *amqp.Error.
func (s *Session) Err() error {
	<-s.done
	return s.err
}

// Drop ends the session at once by closing its socket. If Drop is called several times, Err returns
// the first reason.
func (s *Session) Drop(reason error) {
	s.dropOnce.Do(func() { s.dropReason = reason })
	s.socket.resetAtClose(s.config.ResetsSocket)
	// Do not call s.conn.Close, which would wait for a write that is stuck in the socket.
	_ = s.socket.Close()
}

var errClosedLocally = errors.New("connection closed on this side")

// closeTimeout is the longest time that Close and Linger wait for the broker's answer.
const closeTimeout = 5 * time.Second

// Close ends the session gracefully, so that the broker reads everything that has been written. If
// ctx ends first, Close drops the session and returns ctx's error. If the broker takes over five
// seconds, Close drops the session and returns nil. It also returns nil if the connection breaks.
func (s *Session) Close(ctx context.Context) error {
	closing, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	stop := context.AfterFunc(closing, func() { s.Drop(errClosedLocally) })
	defer stop()
	if until, _ := s.Blocked(); until != nil {
		// The broker does not read from a blocked connection, so it would not answer.
		s.Drop(errClosedLocally)
	}
	// amqp091-go could take the answer to a renewal for the answer to Close, and close too early.
	s.stopRenewing()
	s.renewing.Wait()
	s.socket.resetAtClose(false) // a proxy would log a reset as an error
	err := s.conn.Close()
	<-s.done
	if err != nil {
		return ctx.Err()
	}
	return nil
}

// lingerDelay is how long the broker gets to forward acknowledgements to its queues.
const lingerDelay = 250 * time.Millisecond

// Linger waits a moment for the broker to process a channel's last acks. Call it before closing the
// channel. Once 32 acks are on their way to a quorum queue's log, RabbitMQ buffers further acks,
// and discards the buffer if the channel closes. Without Linger, up to 97 of 100 messages were
// redelivered.
func Linger(ctx context.Context, channel interface{ Flow(active bool) error }) {
	if ctx.Err() != nil {
		return // there is no time left to wait
	}
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	answered := make(chan error, 1)
	// channel.flow is only a barrier: the broker answers after it has read all earlier frames.
	go func() { answered <- channel.Flow(true) }()
	select {
	case err := <-answered:
		if err != nil {
			return // the channel is already closed, so waiting cannot save any acks
		}
	case <-ctx.Done():
		return
	}
	select {
	case <-time.After(lingerDelay):
	case <-ctx.Done():
	}
}

// A MayHoldFunc replaces the version check in [Session.MayHold].
type MayHoldFunc func(brokerVersion, vhost, ladder string) bool

// MayHold reports whether the named ladder may try to use holding queues on this connection. A
// holding queue is a quorum queue that withholds each message until the message's delivery time.
// That feature needs RabbitMQ 4.4.
func (s *Session) MayHold(ladder string) bool {
	if s.config.MayHold != nil {
		return s.config.MayHold(s.Version(), s.VHost(), ladder)
	}
	return version.SupportsDeliveryTime(s.Version())
}

// Version returns the broker's version, such as "4.3.6", or "" if it is unknown.
func (s *Session) Version() string {
	text, _ := s.conn.Properties["version"].(string)
	return text
}

// Log writes a line that names the connection.
func (s *Session) Log(ctx context.Context, level slog.Level, message string, attributes ...any) {
	safe.Logger(s.logger).Log(ctx, level, message, s.LogAttributes(attributes...)...)
}

// VHost returns the name of the virtual host.
func (s *Session) VHost() string { return s.conn.Config.Vhost }

// Cluster returns the name of the broker's cluster, or "" if it is unknown.
func (s *Session) Cluster() string {
	name, _ := s.conn.Properties["cluster_name"].(string)
	return name
}

// LocalAddr returns the address and port of this side of the connection.
func (s *Session) LocalAddr() string { return s.socket.LocalAddr().String() }

// FrameSize returns the negotiated maximum frame size in bytes; 0 means no limit.
func (s *Session) FrameSize() int { return s.conn.Config.FrameSize }
