package ladderui

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
)

// An unflushableWriter panics in Flush, as the writer of Echo does behind its middleware Timeout.
type unflushableWriter struct {
	http.ResponseWriter
	beforePanic func()
}

func (w unflushableWriter) Flush() {
	w.beforePanic()
	panic("the response writer does not support flushing")
}

func TestAWriterThatCannotFlushGetsTheWholePage(t *testing.T) {
	t.Parallel()
	h, log := newLoggedHandler(t, Config{})
	answer := httptest.NewRecorder()
	// The page waits for this lock until its first flush. So the goroutine of the progress text makes
	// that flush, and the request's goroutine makes the others.
	unlock, _ := h.taskLocks.tryLock("glance")
	flushes := 0
	beforePanic := func() {
		flushes++
		if flushes == 1 {
			unlock()
		}
	}
	h.ServeHTTP(unflushableWriter{answer, beforePanic}, newGet(t, "/failed"))
	page := answer.Body.String()
	assert.Contains(t, page, "<title>")
	assert.Contains(t, page, "Asking the broker.")
	assert.Contains(t, page, `id="news"`, "the last part")
	assert.NotContains(t, page, "panicked")
	assert.Greater(t, flushes, 1)
	assert.NotContains(t, log.String(), "panic")
}
