package ladderui

import (
	"net/http"
	"time"

	"github.com/rabbitladder/ladder/internal/safe"
)

// writeTimeout limits each write to the browser. Without it, a stalled browser would block a scan,
// and the scan's unacked messages would stay hidden from other readers.
const writeTimeout = time.Minute

// limitEachWrite replaces the server's WriteTimeout, which a change or a scan can outlast. The
// handler must call finish when it ends, to limit the writes that the server then makes.
func limitEachWrite(w http.ResponseWriter) (limited http.ResponseWriter, finish func()) {
	d := deadlineWriter{ResponseWriter: w, controller: http.NewResponseController(w)}
	d.clearDeadline()
	return d, d.setDeadline
}

// A deadlineWriter has a deadline only while it writes. Over HTTP/2, a deadline that passes between
// two writes would end the request for good.
type deadlineWriter struct {
	http.ResponseWriter
	controller *http.ResponseController
}

func (w deadlineWriter) Write(b []byte) (int, error) {
	w.setDeadline()
	defer w.clearDeadline()
	return w.ResponseWriter.Write(b)
}

// FlushError is the method that [http.ResponseController.Flush] calls. It turns a panic into an
// error, and does not log it, because the writers of some frameworks panic whenever they can't
// flush. Echo's does so behind its middleware Timeout. The page then arrives in one piece.
func (w deadlineWriter) FlushError() error {
	w.setDeadline()
	defer w.clearDeadline()
	return safe.Call(w.controller.Flush)
}

// setDeadline and clearDeadline have no effect behind a middleware whose writer lacks Unwrap.
func (w deadlineWriter) setDeadline() {
	_ = w.controller.SetWriteDeadline(time.Now().Add(writeTimeout))
}

func (w deadlineWriter) clearDeadline() { _ = w.controller.SetWriteDeadline(time.Time{}) }
