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
	mayChange bool
	write     func(part string, data any) // sends a part of the page at once
	unnoted   atomic.Pointer[error]       // why the journal lacks the change, until the page has said so
	seen      *ops.Report                 // for the frame, if the page has asked the broker
	busy      bool                        // the page waits for the broker, or holds messages
}

// tell shows a note until the next part of the page comes.
func (r *request) tell(progress string) {
	r.busy = true
	r.write("progress", progress)
	r.busy = false
}

// await calls work, and shows a note if that takes long. work must not write to the page.
func (r *request) await(progress string, work func()) {
	told := make(chan struct{})
	timer := time.AfterFunc(time.Second, func() {
		defer close(told)
		r.tell(progress)
	})
	defer func() {
		if !timer.Stop() {
			<-told
		}
	}()
	work()
}

// report shows the result of a change at once. The rest of the page can take long, or fail.
func (r *request) report(done string, err error) {
	r.write("done", done)
	if err != nil {
		r.write("error", err)
	}
	r.reportUnnoted()
}

func (r *request) isPost() bool { return r.Method == http.MethodPost }

// lasting returns the context of a change. It outlives the request, because stopping halfway could
// duplicate messages.
func (r *request) lasting() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(r.Context()), time.Hour)
}

// counter returns a function that reports a growing number of messages, once a second at most.
func (r *request) counter(verb string) func(n int) {
	told := time.Now()
	return func(n int) {
		if time.Since(told) > time.Second {
			told = time.Now()
			r.tell(verb + " " + count(n, "message") + ".")
		}
	}
}
