package ladder

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
)

const (
	// pauseInterval is how often a consumer looks whether its queue is paused.
	pauseInterval = 5 * time.Second
	// loudEvery is the number of intervals between looks that put an error into the broker's log.
	loudEvery = 3
	// refusedEvery is the number of intervals before a refused look is tried again.
	refusedEvery = 120
)

// A pauseWatch finds out whether a queue is paused.
//
// The mark decides, but the broker logs an error each time it does not find that. A running
// consumer therefore looks for the hint, which is silent and needs configure permission.
type pauseWatch struct {
	queue    string
	names    entry.Names
	passive  bool
	interval time.Duration
	logger   *slog.Logger

	paused  atomic.Bool // the last known state
	warning sync.Once
}

func newPauseWatch(l *Ladder, config ConsumerConfig, logger *slog.Logger) *pauseWatch {
	return &pauseWatch{
		queue: config.Queue, names: entry.Of(l.geometry, config.Queue), passive: config.Passive,
		interval: pauseInterval, logger: logger,
	}
}

// note stores the state, and logs a change.
func (w *pauseWatch) note(paused bool) {
	switch {
	case w.paused.Swap(paused) == paused:
	case paused:
		w.logger.Warn("ladder: queue is paused, consumer takes no more messages", "queue", w.queue)
	default:
		w.logger.Info("ladder: queue is resumed", "queue", w.queue)
	}
}

// look reports whether the queue is paused. A consumer calls it before it subscribes.
func (w *pauseWatch) look(ctx context.Context, on *session.Session) (paused bool, err error) {
	if !w.names.CanPause(on.VHost()) {
		return false, nil
	}
	err = on.Call(ctx, func() (err error) {
		if !w.passive && !w.paused.Load() {
			if paused, err = w.names.Paused().Peek(ctx, on, false); !errors.Is(err, ErrAccessRefused) {
				return err
			}
		}
		paused, err = w.names.Paused().Peek(ctx, on, true)
		return err
	})
	if w.isRefused(err) {
		err = nil
	}
	if err == nil {
		w.note(paused)
	}
	return paused, err
}

// isRefused reports whether the user may not look for the mark, and warns once.
func (w *pauseWatch) isRefused(err error) bool {
	if !errors.Is(err, ErrAccessRefused) {
		return false
	}
	w.warning.Do(func() {
		w.logger.Warn("ladder: consumer cannot see whether its queue is paused, and ignores `ladder pause`", "queue", w.queue, "error", err)
	})
	return true
}

// whileRunning returns a context that ends when the queue is paused.
func (w *pauseWatch) whileRunning(ctx context.Context, on *session.Session) (context.Context, context.CancelFunc) {
	if !w.names.CanPause(on.VHost()) {
		return context.WithCancel(ctx)
	}
	hints, skip := true, 0 // skip is the number of intervals without a look for the mark
	return w.until(ctx, func(ctx context.Context) bool {
		skip--
		if hints {
			hinted, err := w.names.PauseHint().Peek(ctx, on, false)
			if hints = !errors.Is(err, ErrAccessRefused); hints && !hinted {
				return false
			}
		}
		if skip > 0 {
			return false
		}
		paused, err := w.names.Paused().Peek(ctx, on, true)
		if skip = loudEvery; w.isRefused(err) {
			skip = refusedEvery
		}
		return paused
	})
}

// whilePaused returns a context that ends when the queue is resumed.
func (w *pauseWatch) whilePaused(ctx context.Context, on *session.Session) (context.Context, context.CancelFunc) {
	return w.until(ctx, func(ctx context.Context) bool {
		paused, err := w.names.Paused().Peek(ctx, on, true)
		return err == nil && !paused || w.isRefused(err)
	})
}

// until returns a context that ends when happened returns true. It asks once in each interval.
func (w *pauseWatch) until(ctx context.Context, happened func(context.Context) bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for elapses(ctx, w.interval) {
			if happened(ctx) {
				cancel()
			}
		}
	}()
	return ctx, cancel
}
