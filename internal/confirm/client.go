package confirm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
)

// Config configures a Client.
type Config struct {
	Session session.Config
	Logger  *slog.Logger
	Events  session.Events
}

// A Client sends messages to a broker. Several publishers can share a Client. Each publisher has
// its own Setup, which declares that publisher's exchanges and queues.
type Client struct {
	config      Config
	reconnector *session.Reconnector

	mu      sync.Mutex
	current *connection // wraps the newest session
}

// New returns a Client, which connects in the background.
func New(config Config) *Client {
	return &Client{config: config, reconnector: session.NewReconnector(config.Session, config.Logger, config.Events)}
}

// awaitConnection waits for a connection on which the setup has run. It returns an error at once if
// the broker refuses the connection or the setup.
func (c *Client) awaitConnection(ctx context.Context, setup Setup) (*connection, error) {
	for {
		s, err := c.reconnector.Ready(ctx)
		if err != nil {
			return nil, err
		}
		err = s.SetUpOrRecheck(ctx, setup)
		switch {
		case err == nil:
			return c.connectionFor(s), nil
		case session.Refused(err):
			return nil, err
		case !retryBackoff.Wait(ctx, math.MaxInt): // math.MaxInt selects the longest back-off
			blocked := c.connectionFor(s).blockedErr()
			reason := cmp.Or(blocked, session.NotConnected(whyNotSetUp(s, setup)))
			return nil, fmt.Errorf("%w: %w", reason, ctx.Err())
		}
	}
}

var errSetupPending = session.NotConnected(errors.New("the connection is being set up"))

// These errors say what a caller has waited for on an open connection. Like ErrBacklog, they leave
// out the text of the error that they wrap.
var (
	errDeclaring      = fmt.Errorf("ladder: still declaring the ladder's queues, exchanges and bindings%.0w", errSetupPending)
	errOpeningChannel = fmt.Errorf("ladder: still opening a channel%.0w", errSetupPending)
)

// whyNotSetUp returns nil if the setup has succeeded.
func whyNotSetUp(s *session.Session, setup Setup) error {
	if s.IsSetUp(setup) {
		return nil
	}
	return cmp.Or(s.SetUpErr(setup), errDeclaring)
}

// Session returns the current session, and waits for one if there is none.
func (c *Client) Session(ctx context.Context) (*session.Session, error) {
	return c.reconnector.Current(ctx)
}

func (c *Client) connectionFor(s *session.Session) *connection {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current != nil && c.current.session == s {
		return c.current
	}
	fresh := newConnection(s, c.config)
	if c.current != nil && c.current.endedInAlarm() {
		fresh.alarm = newAlarmCheck()
	}
	// s may be an old session that has ended. Keep c.current if its session is newer.
	if c.current == nil || c.current.session.Generation < s.Generation {
		c.current = fresh
	}
	return fresh
}

// Send implements Sender.
func (c *Client) Send(ctx context.Context, m *Message) error {
	var last error // why the previous attempt failed
	var nacks nackBackoff
	for try := 0; retryBackoff.Wait(ctx, try); try++ {
		connection, err := c.awaitConnection(ctx, m.Setup)
		switch {
		case err != nil && last != nil:
			return fmt.Errorf("%w: %w", withSentinel(last), err)
		case err != nil:
			return err
		}
		retry, err := c.sendWithReauth(ctx, connection.session, m)
		if !retry || errors.Is(err, session.ErrDeliveriesLost) {
			return err
		}
		// Keep the error that caused a retry, because it explains more than the later timeout.
		retryMetBacklog := m.Attempts != 0 && errors.Is(err, ErrBacklog)
		keepLast := last != nil && (retryMetBacklog || errors.Is(err, errSetupPending))
		if err != nil && !keepLast {
			last = err
		}
		if errors.Is(err, ErrNacked) && m.Exchange != "" && m.Setup.Exchange(m.Exchange).MultiQueue {
			select {
			case <-time.After(nacks.next(ctx)):
			case <-connection.session.Done():
			case <-ctx.Done():
			}
			try = -1 // the loop has just waited, so skip the next wait
		}
	}
	return fmt.Errorf("%w: %w", withSentinel(last), ctx.Err())
}

// withSentinel makes sure that err wraps a sentinel error that callers can test for. If err is nil
// or has no sentinel, the message never reached a channel, so withSentinel adds ErrNotConnected.
func withSentinel(err error) error {
	for _, known := range []error{ErrNacked, ErrUnroutable, ErrBlocked, ErrOutcomeUnknown, session.ErrMissing, session.ErrAccessRefused} {
		if errors.Is(err, known) {
			return err
		}
	}
	return session.NotConnected(err)
}

// sendWithReauth sends a message. If the broker denies permission, the credentials of s might have
// expired, so the message may be sent once more on a new connection.
func (c *Client) sendWithReauth(ctx context.Context, s *session.Session, m *Message) (retry bool, err error) {
	failed := s.WithReauth(ctx, func(s *session.Session) error {
		conn := c.connectionFor(s)
		for range 3 { // repeat at once if the message's route changed while its channel opened
			if retry, err = conn.sendOnce(ctx, m); !retry || err != nil {
				break
			}
		}
		if retry {
			return session.ErrNotConnected
		}
		return err
	}, m.Destination)
	return errors.Is(failed, session.ErrNotConnected), err
}

var retryBackoff = await.Backoff{Initial: 20 * time.Millisecond, Max: time.Second}

// A nackBackoff spaces the retries of a nacked message that is routed to several queues. If only
// one queue rejects the message, each retry gives the other queues a duplicate. The delays
// therefore grow quickly, to allow only about six attempts in 30 seconds.
type nackBackoff struct {
	delay        time.Duration // the previous delay, without jitter
	usedDeadline time.Time     // the deadline for which a final attempt has already been scheduled
}

const (
	minNackDelay = 300 * time.Millisecond
	maxNackDelay = time.Minute
)

// next returns the time until the next attempt. It schedules one attempt shortly before ctx's
// deadline, in case the rejecting queue has room by then.
func (b *nackBackoff) next(ctx context.Context) time.Duration {
	const growth = 3
	b.delay = min(max(growth*b.delay, minNackDelay), maxNackDelay)
	wait := b.delay/2 + rand.N(b.delay)
	deadline := *deadlineOf(ctx).Load()
	left := time.Until(deadline)
	switch latest := left - left/10; {
	case wait < latest:
		return wait
	case deadline.Equal(b.usedDeadline):
		return left + minNackDelay // wait past the deadline, so that a retry follows only if a Batch extends it
	default:
		b.usedDeadline = deadline
		return latest
	}
}

// Ready implements Sender.
func (c *Client) Ready(ctx context.Context, setup Setup) error {
	for {
		s, err := c.reconnector.Ready(ctx)
		if err != nil {
			return err
		}
		if until, _ := s.Blocked(); until != nil {
			return nil
		}
		short, cancel := context.WithTimeout(ctx, time.Second) // check every second whether the connection is blocked
		_, err = c.awaitConnection(short, setup)
		cancel()
		if err == nil || ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
	}
}

// Ping implements Sender.
func (c *Client) Ping(ctx context.Context, setup Setup) error {
	for {
		connection, err := c.awaitConnection(ctx, setup)
		if err != nil {
			return err
		}
		until, _ := connection.session.Blocked()
		if until == nil {
			return nil
		}
		select {
		case <-until:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", connection.blockedErr(), ctx.Err())
		}
	}
}

// HealthErr implements Sender.
func (c *Client) HealthErr(setup Setup) error {
	s, err := c.reconnector.TryCurrent()
	if err != nil {
		return err
	}
	err = s.SetUpErr(setup)
	if err != nil {
		// Retry the failed setup, so that an idle publisher can become healthy again.
		go func() { _ = s.SetUp(context.Background(), setup) }()
	}
	return cmp.Or(c.connectionFor(s).blockedErr(), err)
}

// Healthy implements Sender.
func (c *Client) Healthy(setup Setup) error {
	s, err := c.reconnector.TryCurrent()
	if err != nil {
		return err
	}
	last := s.SetUpErr(setup) // read first, because StartSetUp can clear the error
	if s.StartSetUp(setup) {
		return c.connectionFor(s).blockedErr()
	}
	if !session.Refused(last) {
		last = session.NotConnected(cmp.Or(last, errSetupPending))
	}
	return cmp.Or(c.connectionFor(s).blockedErr(), last)
}

// Close closes the connection, which ends each Send in progress.
func (c *Client) Close(ctx context.Context) error { return c.reconnector.Close(ctx) }
