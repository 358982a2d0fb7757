package ladderui

import (
	"context"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A request is an authorized request for a page.
type request struct {
	*http.Request
	mayChange       bool
	write           func(part string, data any) // sends a part of the page at once
	journalErr      atomic.Pointer[error]       // why the journal lacks the change, until the page has said so
	brokerReport    *ops.Report                 // for the frame, if the page has asked the broker
	writingProgress bool                        // the page waits for the broker, or holds messages
}

// writeProgress shows a note until the next part of the page comes.
func (r *request) writeProgress(progress string) {
	r.writingProgress = true
	r.write("progress", progress)
	r.writingProgress = false
}

// runWithProgress calls work, and shows a note if that takes long. work must not write to the page.
func (r *request) runWithProgress(progress string, work func()) {
	written := make(chan struct{})
	timer := time.AfterFunc(time.Second, func() {
		defer close(written)
		r.writeProgress(progress)
	})
	defer func() {
		if !timer.Stop() {
			<-written
		}
	}()
	work()
}

// writeResult shows the result of a change at once. The rest of the page can take long, or fail.
func (r *request) writeResult(done string, err error) {
	r.write("done", done)
	if err != nil {
		r.write("error", err)
	}
	r.writeJournalError()
}

func (r *request) isPost() bool { return r.Method == http.MethodPost }

// detachedContext returns the context of a change. It outlives the request, because stopping halfway could
// duplicate messages.
func (r *request) detachedContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(r.Context()), time.Hour)
}

// progressCounter returns a function that reports a growing number of messages, once a second at most.
func (r *request) progressCounter(verb string) func(n int) {
	written := time.Now()
	return func(n int) {
		if time.Since(written) > time.Second {
			written = time.Now()
			r.writeProgress(verb + " " + pluralize(n, "message") + ".")
		}
	}
}
