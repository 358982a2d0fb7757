// Package loglimit keeps one cause from filling a log with thousands of similar lines.
package loglimit

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	firstLines = 5
	interval   = time.Minute
)

// Logger wraps a logger, and limits the lines that have one of the given messages. The first five
// lines of a message pass. After that, only the latest line of each minute is logged, and its
// attribute "lines_omitted" counts the others. The limit ends after a minute in which it has kept
// no line back. Call flush at the end, to log the last counts.
func Logger(logger *slog.Logger, messages ...string) (limited *slog.Logger, flush func()) {
	h := handler{logger.Handler(), map[string]*limiter{}}
	for _, message := range messages {
		h.limiters[message] = &limiter{next: h.Handler}
	}
	return slog.New(h), func() {
		for _, l := range h.limiters {
			l.endInterval(true)
		}
	}
}

type handler struct {
	slog.Handler
	limiters map[string]*limiter // by message
}

func (h handler) Handle(ctx context.Context, line slog.Record) error {
	if l := h.limiters[line.Message]; l != nil && !l.allow(line) {
		return nil
	}
	return h.Handler.Handle(ctx, line)
}

type limiter struct {
	next slog.Handler

	mu     sync.Mutex
	lines  int // in this interval; all after firstLines are withheld
	latest slog.Record
	timer  *time.Timer // runs while lines is not 0
}

func (l *limiter) allow(line slog.Record) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lines == 0 {
		l.timer = time.AfterFunc(interval, func() { l.endInterval(false) })
	}
	l.lines++
	l.latest = line.Clone()
	return l.lines <= firstLines
}

//nolint:contextcheck,nolintlint // the count stands for many lines, whose contexts have ended
func (l *limiter) endInterval(isLast bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lines > firstLines {
		l.latest.Add("lines_omitted", l.lines-firstLines-1)
		_ = l.next.Handle(context.Background(), l.latest)
	}
	if l.lines > firstLines && !isLast {
		l.lines = firstLines
		l.timer.Reset(interval)
	} else if l.lines > 0 {
		l.lines = 0
		l.timer.Stop()
	}
}
