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
	write           func(part string, data any) // renders the named template and flushes it to the browser
	journalErr      atomic.Pointer[error]       // a failure to record the change in the journal; cleared once shown
	brokerReport    *ops.Report                 // nil until the request has fetched one; the page header reuses it
	writingProgress bool                        // if true, the request may be waiting for the broker or scanning a queue
}

// writeProgress shows a progress text, which disappears when the next part of the page arrives.
func (r *request) writeProgress(progress string) {
	r.writingProgress = true
	r.write("progress", progress)
	r.writingProgress = false
}

// runWithProgress calls work, and shows the progress text if work takes over a second. work must
// not write to the page.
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

// writeResult shows the result of a change at once, because the rest of the page may be slow or
// fail.
func (r *request) writeResult(done string, err error) {
	r.write("done", done)
	if err != nil {
		r.write("error", err)
	}
	r.writeJournalError()
}

func (r *request) isPost() bool { return r.Method == http.MethodPost }

// detachedContext returns the context for making a change. It is not cancelled with the request,
// because stopping halfway could duplicate messages.
func (r *request) detachedContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(r.Context()), time.Hour)
}

// progressCounter returns a function that shows a text such as "Read 500 messages.", at most once a
// second.
func (r *request) progressCounter(verb string) func(n int) {
	written := time.Now()
	return func(n int) {
		if time.Since(written) > time.Second {
			written = time.Now()
			r.writeProgress(verb + " " + pluralize(n, "message") + ".")
		}
	}
}
