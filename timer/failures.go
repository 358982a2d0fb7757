package timer

import (
	"context"
	"log/slog"
	"sync"
)

// A failureLog logs the failures and the recovery of one relay. An outage makes all of the relay's
// loops fail, so they share the log. It skips a repeated line, and reports the recovery only when
// no loop fails.
type failureLog struct {
	mu         sync.Mutex
	ongoing    int    // the number of failures that have begun and not ended
	lastLogged string // the text of the last error, or "" if no failure is ongoing
}

// A failure tracks whether one loop of a relay is failing. Only that loop uses it.
type failure struct {
	log       *failureLog
	logger    *slog.Logger
	isOngoing bool
	lastState string // the SQLSTATE of the loop's last error
}

func (r *Relay) newFailure() *failure { return &failure{log: &r.failures, logger: r.logger} }

// begin counts the failure, unless it is ongoing already. It logs nothing.
func (f *failure) begin() {
	if f.isOngoing {
		return
	}
	f.isOngoing = true
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	f.log.ongoing++
}

// report begins the failure, and logs its first error. It logs a later error only if that error is
// new and needs an operator, such as a table that is missing after an outage.
func (f *failure) report(ctx context.Context, err error) {
	isNews := !f.isOngoing || (isPermanent(err) && sqlState(err) != f.lastState)
	f.lastState = sqlState(err)
	f.begin()
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	if text := err.Error(); isNews && text != f.log.lastLogged {
		f.log.lastLogged = text
		f.logger.WarnContext(ctx, "timer relay: failed, retrying", "error", text)
	}
}

// resolve ends the failure because the loop works again.
func (f *failure) resolve(ctx context.Context) {
	f.end(func() { f.logger.InfoContext(ctx, "timer relay: recovered") })
}

// abandon ends the failure because the loop has stopped. It logs no recovery.
func (f *failure) abandon() { f.end(func() {}) }

// end ends the failure, and calls ifLast if the relay has no other one. It holds the lock during
// that call, so that a new failure cannot be logged before the recovery.
func (f *failure) end(ifLast func()) {
	if !f.isOngoing {
		return
	}
	f.isOngoing = false
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	f.log.ongoing--
	if f.log.ongoing == 0 {
		f.log.lastLogged = ""
		ifLast()
	}
}
