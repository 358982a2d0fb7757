package session

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
)

const (
	backoffBase = 200 * time.Millisecond
	backoffMax  = 5 * time.Second

	// lasting is how long a session must be up to reset the count of failures. If it ends sooner,
	// the wait grows, but only up to that of failure number soon, because the broker is reachable.
	lasting = 5 * time.Second
	soon    = 4
)

// Events are callbacks for changes of a session. They must not block. Each can be nil.
type Events struct {
	Up        func(generation uint64)
	Lost      func(generation uint64, err error)
	Closed    func(generation uint64)
	Blocked   func(generation uint64, reason string)
	Unblocked func(generation uint64)
}

func (e Events) blocking(generation uint64, b amqp.Blocking) {
	switch {
	case b.Active && e.Blocked != nil:
		e.Blocked(generation, b.Reason)
	case !b.Active && e.Unblocked != nil:
		e.Unblocked(generation)
	}
}

// A Reconnector maintains one session: when it ends, the Keeper dials the next one, with exponential
// back-off and full jitter, until Close.
type Reconnector struct {
	config Config
	logger *slog.Logger
	events Events
	trials trials

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	gone   chan struct{} // closed when run has returned

	mu      sync.Mutex
	closed  bool          // Close was called
	session *Session      // nil if there is none
	lastErr error         // why there is none
	refused bool          // the broker refused the last attempt; see Refused
	changed chan struct{} // closed and replaced when one of the fields above changes
}

// NewReconnector starts a Keeper, which dials in the background.
func NewReconnector(config Config, logger *slog.Logger, events Events) *Reconnector {
	k := &Reconnector{config: config, logger: logger, events: events, gone: make(chan struct{}), changed: make(chan struct{})}
	k.trials.turn, k.trials.next = make(chan struct{}, 1), make(chan struct{})
	k.ctx, k.cancel = context.WithCancel(context.Background())
	go k.run()
	return k
}

func (k *Reconnector) set(session *Session, lastErr error, refused bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.session, k.lastErr, k.refused = session, lastErr, refused
	close(k.changed)
	k.changed = make(chan struct{})
}

// Current returns the current session, and waits for one if there is none. It returns ErrClosed
// after Close. If ctx ends first, the error wraps ErrNotConnected, ctx's error and the reason why
// there is no session.
func (k *Reconnector) Current(ctx context.Context) (*Session, error) { return k.Wait(ctx, false, nil) }

// Ready is like Current, but returns an error at once while the broker refuses the connection; see
// Refused.
func (k *Reconnector) Ready(ctx context.Context) (*Session, error) { return k.Wait(ctx, true, nil) }

// Wait is Ready if unlessRefused is true, and otherwise Current. If tell is not nil, Wait calls it
// with each new reason why there is no session.
func (k *Reconnector) Wait(ctx context.Context, unlessRefused bool, tell func(error)) (*Session, error) {
	for {
		k.mu.Lock()
		session, lastErr, refused, changed := k.session, k.lastErr, k.refused, k.changed
		k.mu.Unlock()
		switch {
		case k.ctx.Err() != nil:
			return nil, ErrClosed
		case session != nil && !isClosed(session.done):
			return session, nil
		case refused && unlessRefused:
			return nil, lastErr
		case tell != nil && lastErr != nil:
			tell(NotConnected(lastErr))
		}
		select {
		case <-changed:
		case <-k.ctx.Done():
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", NotConnected(lastErr), ctx.Err())
		}
	}
}

// Present returns the current session without waiting, or an error that wraps ErrNotConnected and
// the reason why there is none.
func (k *Reconnector) Present() (*Session, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.session == nil {
		return nil, NotConnected(k.lastErr)
	}
	return k.session, nil
}

// run creates the sessions, one after the other. It is the only goroutine that does.
func (k *Reconnector) run() {
	defer close(k.gone)
	failures := 0
	lastURL := ""
	for generation := uint64(1); ; {
		session, url, err := connect(k.ctx, k.config, lastURL, generation, k.logger, k.events)
		lastURL = url
		if err != nil {
			if k.ctx.Err() != nil {
				return
			}
			failures++
			wait := randomWait(failures)
			level, refused := slog.LevelWarn, Refused(err)
			if refused {
				level = slog.LevelError
			}
			k.logger.Log(k.ctx, level, "ladder: connecting failed, retrying", "connection", k.config.Name, "error", err, "failures", failures, "pause", wait.Round(time.Millisecond).String())
			k.set(nil, err, refused)
			if !sleep(k.ctx, wait) {
				return
			}
			continue
		}
		session.keeper = k
		up := time.Now()
		k.logger.Info("ladder: connected", "connection", k.config.Name, "generation", generation, "broker", session.Version())
		if k.events.Up != nil {
			k.events.Up(generation)
		}
		k.set(session, nil, false)

		select {
		case <-session.Done():
		case <-k.ctx.Done():
			return // Close ends the session
		}
		failures++
		if time.Since(up) >= lasting {
			failures = 1
		}
		k.set(nil, session.Err(), false)
		k.logger.Warn("ladder: connection lost", "connection", k.config.Name, "generation", generation, "error", session.Err())
		if k.events.Lost != nil {
			k.events.Lost(generation, session.Err())
		}
		generation++
		if !BackOff(k.ctx, min(failures, soon)) {
			return
		}
	}
}

// connect dials a new session and returns the URL that answered. It tries the URL in failed last.
func connect(ctx context.Context, config Config, failed string, generation uint64, logger *slog.Logger, events Events) (*Session, string, error) {
	d, err := dial(ctx, config, failed)
	if err != nil {
		return nil, "", Explain(err)
	}
	return begin(d.conn, d.socket, config, generation, logger, events), d.url, nil
}

// Open connects to the first URL that answers, and opens a channel for all work of the session. The
// session ends when the channel does. The caller must close it.
func Open(ctx context.Context, config Config, logger *slog.Logger) (*Session, error) {
	s, url, err := connect(ctx, config, "", 1, logger, Events{})
	if err == nil {
		opening, cancel := context.WithTimeout(ctx, config.SetupTimeout)
		defer cancel()
		var closed <-chan *amqp.Error
		err = s.Call(opening, func() (err error) {
			s.Channel, closed, err = s.OpenChannel()
			return err
		})
		if err == nil {
			go func() { s.Drop(reasonOf(<-closed)) }()
			return s, nil
		}
		s.Drop(err)
		err = Explain(fmt.Errorf("%s: %w", Redact(url), s.ExplainTimeout(err)))
	}
	if !Refused(err) {
		err = NotConnected(err)
	}
	return nil, err
}

// randomWait returns a random time up to a limit that doubles with each failure, so that clients of
// the same broker do not reconnect all at once.
func randomWait(failures int) time.Duration {
	limit := backoffMax
	if shift := failures - 1; shift < 7 {
		limit = min(limit, backoffBase<<shift)
	}
	return rand.N(limit)
}

// BackOff waits after the given number of consecutive failures. It returns false if ctx has ended.
func BackOff(ctx context.Context, failures int) bool { return sleep(ctx, randomWait(failures)) }

func sleep(ctx context.Context, d time.Duration) bool {
	return await.Sleep(ctx, d) == nil && ctx.Err() == nil
}

// Close ends the session in an orderly way, or drops it when ctx ends. It returns when the Keeper's
// goroutines have ended. Closing again does nothing.
func (k *Reconnector) Close(ctx context.Context) error {
	k.cancel()
	<-k.gone
	k.mu.Lock()
	session, again := k.session, k.closed
	k.closed = true
	k.mu.Unlock()
	if session == nil {
		return nil
	}
	err := session.Close(ctx)
	if !again && k.events.Closed != nil {
		k.events.Closed(session.Generation)
	}
	return err
}
