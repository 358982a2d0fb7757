package consume

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/stagger"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// A pause is stored on the broker as two exchanges, called the mark and the hint. The queue is
// paused as long as the mark exists, but the broker logs an error for each check that finds no
// mark. An unpaused consumer therefore polls the hint first. Checking the hint logs no error, but
// needs configure permission.

const (
	// pausePollInterval is the time between two checks for a pause. Each check writes to the
	// broker's metadata store, so the interval is as long as the promised 20 seconds allow.
	pausePollInterval = 16 * time.Second
	// resumePollInterval is the time between two checks for the end of a pause, which only read.
	resumePollInterval = 5 * time.Second
	// refusedPolls is the number of polls that skip a check after ACCESS_REFUSED.
	refusedPolls = 40
	// If checking the hint takes longer than hintTimeout, the consumer checks the mark instead.
	hintTimeout = 2 * time.Second
	// defaultMaxAckDelay limits how long a subscription that is ending delays its acks.
	defaultMaxAckDelay = 30 * time.Second
)

// A pauseWatcher polls the broker to find out whether a queue is paused.
type pauseWatcher struct {
	queue          string
	names          entry.Names
	passive        bool
	pauseInterval  time.Duration
	resumeInterval time.Duration
	maxAckDelay    time.Duration
	logger         *slog.Logger
	program        suggest.Program
	// Subscriber.Consume sets these two fields.
	pollSlot       *stagger.Slot
	publishSession func(context.Context) (*session.Session, error)

	// hintInFlight is a lock that hintExists takes while it uses the publishing session, so that
	// only one such check runs at a time. It is a channel, so that a caller can stop waiting.
	hintInFlight chan struct{}
	paused       atomic.Bool // the last known state
	hintRefused  atomic.Bool // isPausedNow lacked the permission to check the hint
	warnOnce     sync.Once
}

func newPauseWatcher(config *Config) *pauseWatcher {
	return &pauseWatcher{
		queue:          config.Queue,
		names:          config.Names,
		passive:        config.Passive,
		logger:         config.Logger,
		program:        config.Hints,
		pauseInterval:  pausePollInterval,
		resumeInterval: resumePollInterval,
		maxAckDelay:    defaultMaxAckDelay,
		hintInFlight:   make(chan struct{}, 1),
	}
}

func (w *pauseWatcher) setPaused(paused bool) {
	switch {
	case w.paused.Swap(paused) == paused:
	case paused:
		w.logger.Warn("ladder: queue is paused, consumer takes no more messages", "queue", w.queue, suggest.Key, w.program.Command("resume", w.queue))
	default:
		w.logger.Info("ladder: queue is resumed", "queue", w.queue)
	}
}

// refresh asks the broker whether the queue is paused, and stores the answer. If access is refused,
// an unpaused consumer assumes that there is no pause. A paused consumer gets the error instead, so
// that losing a permission cannot end a pause.
func (w *pauseWatcher) refresh(ctx context.Context, on *session.Session) (paused bool, err error) {
	if !w.names.CanPause(on.VHost()) {
		return false, nil
	}
	if w.passive && !w.paused.Load() {
		if hinted, err := w.hintExists(ctx, nil); err == nil && !hinted {
			return false, nil
		}
	}
	err = on.Call(ctx, func() (err error) {
		if !w.passive && !w.paused.Load() {
			if paused, err = w.names.Paused().Peek(ctx, on, false); !errors.Is(err, session.ErrAccessRefused) {
				return err
			}
		}
		paused, err = w.names.Paused().Peek(ctx, on, true)
		return err
	})
	if !w.paused.Load() && w.warnIfRefused(err) {
		err = nil
	}
	if err == nil {
		w.setPaused(paused)
	}
	return paused, err
}

func (w *pauseWatcher) warnIfRefused(err error) bool {
	if !errors.Is(err, session.ErrAccessRefused) {
		return false
	}
	w.warnOnce.Do(func() {
		w.logger.Warn("ladder: consumer cannot see whether its queue is paused, and ignores `ladder pause`",
			"queue", w.queue, "error", err, suggest.Key, w.program.Permissions())
	})
	return true
}

func (w *pauseWatcher) untilPaused(ctx context.Context, on *session.Session) (context.Context, context.CancelFunc) {
	if !w.names.CanPause(on.VHost()) {
		return context.WithCancel(ctx)
	}
	wait := func(ctx context.Context) bool {
		_, ok := w.pollSlot.Wait(ctx, stagger.Limit{MinRound: w.pauseInterval})
		return ok
	}
	// nextHint and nextMark are the first polls that may check again after a refusal.
	var poll, nextHint, nextMark int
	return cancelWhen(ctx, wait, func(ctx context.Context) bool {
		poll++
		if poll >= nextHint {
			switch hinted, err := w.hintExists(ctx, on); {
			case errors.Is(err, session.ErrAccessRefused):
				nextHint = poll + refusedPolls
			case err == nil && !hinted:
				return false
			}
		}
		if poll < nextMark {
			return false
		}
		paused, err := w.names.Paused().Peek(ctx, on, true)
		if w.warnIfRefused(err) {
			nextMark = poll + refusedPolls
		}
		return paused
	})
}

// isPausedNow asks the broker at once, and reports whether the queue is certainly paused. If access
// to the hint is refused, it returns false from then on, because the broker logs each refusal.
func (w *pauseWatcher) isPausedNow(ctx context.Context, on *session.Session) bool {
	if !w.names.CanPause(on.VHost()) || w.hintRefused.Load() {
		return false
	}
	hinted, err := w.hintExists(ctx, nil)
	w.hintRefused.Store(errors.Is(err, session.ErrAccessRefused))
	noHint := err == nil && !hinted
	if noHint || w.hintRefused.Load() {
		return false
	}
	var paused atomic.Bool
	_ = await.Call(ctx, func() error {
		marked, err := w.names.Paused().Peek(ctx, on, true)
		paused.Store(marked)
		return err
	})
	return paused.Load()
}

var errHintUnavailable = errors.New("the publishing connection does not answer")

// hintExists checks for the hint exchange, which is a write to the broker's metadata. On a node
// without a majority, RabbitMQ 4.3.6 closes the connection a minute after such a write.
//
// If the consuming session is given and idle, hintExists uses it, because only a write shows
// whether its node is cut off. Otherwise it uses the publishing connection, and fails while an
// alarm blocks publishers. Losing that connection costs little, because quorum queues accept
// nothing without a majority. The consuming connection stays open, and can serve a classic queue.
func (w *pauseWatcher) hintExists(ctx context.Context, consuming *session.Session) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, hintTimeout)
	defer cancel()
	var hinted atomic.Bool
	peek := func(on *session.Session) error {
		exists, err := w.names.PauseHint().Peek(ctx, on, false)
		hinted.Store(exists)
		return err
	}
	err := await.Call(ctx, func() error {
		if consuming != nil && consuming.Idle() {
			answered := consuming.WatchCall(session.PausePoll)
			defer answered()
			return peek(consuming)
		}
		select {
		case w.hintInFlight <- struct{}{}:
			defer func() { <-w.hintInFlight }()
		case <-ctx.Done():
			return errHintUnavailable
		}
		on, err := w.publishSession(ctx)
		if err != nil {
			return errHintUnavailable // hide err, or a refused login would look like refused access to the hint
		}
		if until, _ := on.Blocked(); until != nil {
			return errHintUnavailable
		}
		return peek(on)
	})
	return hinted.Load(), err
}

// probeNode makes an idle session leave its node if the node does not answer a write. The check for
// the hint is such a write. hintExists explains why a busy session must not send it.
func (w *pauseWatcher) probeNode(ctx context.Context, on *session.Session) {
	if !w.names.CanPause(on.VHost()) || !on.Idle() {
		return
	}
	_ = on.Call(session.InBackground(ctx), func() error {
		_, err := w.names.PauseHint().Peek(ctx, on, false)
		return err
	})
}

// untilResumed returns a context that ends when the queue is resumed. If untilRefused is true, the
// context also ends on ACCESS_REFUSED, so that the next call of refresh reports the error.
func (w *pauseWatcher) untilResumed(ctx context.Context, on *session.Session, untilRefused bool) (context.Context, context.CancelFunc) {
	return w.pollUntil(ctx, func(ctx context.Context) bool {
		paused, err := w.names.Paused().Peek(ctx, on, true)
		if err != nil {
			return untilRefused && errors.Is(err, session.ErrAccessRefused)
		}
		return !paused
	})
}

// pollUntil returns a context that ends when isDone returns true. It polls once per
// w.resumeInterval.
func (w *pauseWatcher) pollUntil(ctx context.Context, isDone func(context.Context) bool) (context.Context, context.CancelFunc) {
	began := time.Now()
	return cancelWhen(ctx, func(ctx context.Context) bool {
		return await.Sleep(ctx, w.resumeInterval-time.Since(began)%w.resumeInterval) == nil
	}, isDone)
}

// cancelWhen returns a context that ends when isDone returns true. A goroutine calls wait() before
// each call of isDone, and stops polling if wait() returns false.
func cancelWhen(ctx context.Context, wait, isDone func(context.Context) bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for ctx.Err() == nil && wait(ctx) {
			if isDone(ctx) {
				cancel()
			}
		}
	}()
	return ctx, cancel
}

// SetPauseInterval overrides both poll intervals. Tests call it before Consume.
func (c *Subscriber) SetPauseInterval(d time.Duration) {
	c.pause.pauseInterval = d
	c.pause.resumeInterval = d
}

// SetMaxAckDelay overrides defaultMaxAckDelay. Tests call it before Consume.
func (c *Subscriber) SetMaxAckDelay(d time.Duration) { c.pause.maxAckDelay = d }
