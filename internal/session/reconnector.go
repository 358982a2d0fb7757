package session

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
)

// Backoff is the delay between attempts to connect, to log in and to subscribe.
var Backoff = await.Backoff{Initial: 200 * time.Millisecond, Max: 5 * time.Second}

const (
	// A session that stays up for stableUptime resets the failure count. A shorter session counts
	// as a failure. But even a short session shows that the broker is reachable, so the back-off
	// after a lost session is computed from at most maxFlappingFailures failures.
	stableUptime        = 5 * time.Second
	maxFlappingFailures = 4
)

// Events are callbacks for changes of a session. They must not block. Each can be nil.
type Events struct {
	Up        func(generation uint64)
	Lost      func(generation uint64, err error)
	Closed    func(generation uint64)
	Blocked   func(generation uint64, reason string)
	Unblocked func(generation uint64)
}

func (e Events) notifyBlocking(generation uint64, b amqp.Blocking) {
	switch {
	case b.Active && e.Blocked != nil:
		e.Blocked(generation, b.Reason)
	case !b.Active && e.Unblocked != nil:
		e.Unblocked(generation)
	}
}

// A Reconnector maintains one session until Close. When the session ends, the Reconnector dials a
// new one, with exponential back-off and full jitter.
type Reconnector struct {
	config Config
	logger *slog.Logger
	events Events
	reauth reauth

	setupUnanswered atomic.Bool // see Session.PipelineSetup

	ctx    context.Context // cancelled by Close
	cancel context.CancelFunc
	done   chan struct{} // closed when r.run has returned

	mu      sync.Mutex
	closed  bool
	session *Session      // nil while disconnected
	lastErr error         // why there is no session
	refused bool          // the broker refused the last attempt; see Refused
	changed chan struct{} // closed and replaced when one of the fields above changes
}

// NewReconnector starts a Reconnector, which dials in the background.
func NewReconnector(config Config, logger *slog.Logger, events Events) *Reconnector {
	r := &Reconnector{
		config:  config,
		logger:  logger,
		events:  events,
		done:    make(chan struct{}),
		changed: make(chan struct{}),
	}
	r.reauth.lock = make(chan struct{}, 1)
	r.reauth.handoff = make(chan struct{})
	r.ctx, r.cancel = context.WithCancel(context.Background())
	go r.run()
	return r
}

func (r *Reconnector) setState(session *Session, lastErr error, refused bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.session = session
	r.lastErr = lastErr
	r.refused = refused
	close(r.changed)
	r.changed = make(chan struct{})
}

// Current returns the current session, and waits for one if there is none. It returns ErrClosed
// after Close. If ctx ends during the wait, the error wraps ErrNotConnected, ctx's error and the
// reason why there is no session.
func (r *Reconnector) Current(ctx context.Context) (*Session, error) { return r.Wait(ctx, false, nil) }

// Ready is like Current, but returns an error instead of waiting if the broker has refused the
// latest attempt to connect; see Refused.
func (r *Reconnector) Ready(ctx context.Context) (*Session, error) { return r.Wait(ctx, true, nil) }

// Wait behaves like Ready if failIfRefused is true, and otherwise like Current. While it waits, it
// passes each connection error to onError, which can be nil.
func (r *Reconnector) Wait(ctx context.Context, failIfRefused bool, onError func(error)) (*Session, error) {
	for {
		r.mu.Lock()
		session := r.session
		lastErr := r.lastErr
		refused := r.refused
		changed := r.changed
		r.mu.Unlock()
		switch {
		case r.ctx.Err() != nil:
			return nil, ErrClosed
		case session != nil && !isClosed(session.done):
			return session, nil
		case refused && failIfRefused:
			return nil, lastErr
		case onError != nil && lastErr != nil:
			onError(NotConnected(lastErr))
		}
		select {
		case <-changed:
		case <-r.ctx.Done():
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", NotConnected(lastErr), ctx.Err())
		}
	}
}

// TryCurrent returns the current session without waiting. If there is no session, the error wraps
// ErrNotConnected and the last connection error.
func (r *Reconnector) TryCurrent() (*Session, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.session == nil {
		return nil, NotConnected(r.lastErr)
	}
	return r.session, nil
}

// run dials a session, waits for its end and dials again, until Close. No other goroutine replaces
// the current session.
func (r *Reconnector) run() {
	defer close(r.done)
	failures := 0
	lastURL := ""
	for generation := uint64(1); ; {
		session, err := connect(r.ctx, r.config, lastURL, generation, r.logger, r.events)
		if err != nil {
			if r.ctx.Err() != nil {
				return
			}
			failures++
			wait := Backoff.Jittered(failures)
			refused := Refused(err)
			level := slog.LevelWarn
			if refused {
				level = slog.LevelError
			}
			pause := wait.Round(time.Millisecond).String()
			r.logger.Log(r.ctx, level, "ladder: connecting failed, retrying",
				"connection", r.config.Name, "error", err, "failures", failures, "pause", pause)
			r.setState(nil, err, refused)
			if !sleep(r.ctx, wait) {
				return
			}
			continue
		}
		lastURL = session.url
		session.reconnector = r
		session.mayFailOver = len(r.config.URLs) > 1 && !session.config.Unresponsive.Has(session.url)
		up := time.Now()
		r.logger.Info("ladder: connected", session.LogAttributes("generation", generation, "broker", session.Version())...)
		if r.events.Up != nil {
			r.events.Up(generation)
		}
		r.setState(session, nil, false)

		select {
		case <-session.Done():
		case <-r.ctx.Done():
			return // Close ends the session
		}
		failures++
		if time.Since(up) >= stableUptime {
			failures = 1
		}
		r.setState(nil, session.Err(), false)
		r.logger.Warn("ladder: connection lost", session.LogAttributes("generation", generation, "error", session.Err())...)
		if r.events.Lost != nil {
			r.events.Lost(generation, session.Err())
		}
		generation++
		if !Backoff.Wait(r.ctx, min(failures, maxFlappingFailures)) {
			return
		}
	}
}

func sleep(ctx context.Context, d time.Duration) bool {
	return await.Sleep(ctx, d) == nil && ctx.Err() == nil
}

// Close closes the session gracefully. If ctx ends first, Close just closes the socket. Close
// returns when the Reconnector's goroutines have ended. Closing again does nothing.
func (r *Reconnector) Close(ctx context.Context) error {
	r.cancel()
	<-r.done
	r.mu.Lock()
	session := r.session
	again := r.closed
	r.closed = true
	r.mu.Unlock()
	if session == nil {
		return nil
	}
	err := session.Close(ctx)
	if !again && r.events.Closed != nil {
		r.events.Closed(session.Generation)
	}
	return err
}
