package ladderui

import (
	"cmp"
	"context"
	"fmt"
	"html/template"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	_ "time/tzdata" // containers often have no time zones

	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A request is an authorized request for a page.
type request struct {
	*http.Request
	logger          *slog.Logger // receives panics
	began           time.Time
	mayChange       bool
	isRenewal       bool                        // an open page asks for itself again, so the request must read no messages
	write           func(part string, data any) // renders the named template and flushes it to the browser
	hasBegunPage    bool                        // write has sent the headers
	journalErr      atomic.Pointer[error]       // a failure to record the change in the journal; cleared once shown
	brokerReport    *ops.Report                 // nil until the request has fetched one; the page header reuses it
	findingCount    *findingCount               // nil until the request has inspected the ladder
	writingProgress bool                        // true during writeProgress, which can run in the middle of a broker call or a scan

	// sendAhead, if set, writes other parts of the page while the work of runWithProgress is slow.
	// It reports whether it has written any, and stops waiting for them when the channel is closed.
	sendAhead func(workEnded <-chan struct{}) bool
}

// writeProgress shows a progress text, which disappears when the next part of the page arrives.
func (r *request) writeProgress(progress string) {
	if r.isRenewal {
		return
	}
	r.writingProgress = true
	defer func() { r.writingProgress = false }()
	r.write("progress", progress)
}

const progressDelay = time.Second

// runWithProgress calls the function work, and shows the progress text if the request becomes older
// than progressDelay meanwhile. The function must not write to the page.
func (r *request) runWithProgress(progress string, work func()) {
	if err := r.writeProgressDuring(progress, work); err != nil {
		r.write("page error", err) // parts of the page may be missing
	}
}

// writeProgressDuring returns an error if writing has panicked.
func (r *request) writeProgressDuring(progress string, work func()) (err error) {
	ended := make(chan struct{})
	written := make(chan error, 1)
	timer := time.AfterFunc(progressDelay-time.Since(r.began), func() {
		written <- safe.Work(r.logger, "showing the progress", func() error {
			r.writeProgress(progress)
			if r.sendAhead != nil && r.sendAhead(ended) {
				r.writeProgress(progress) // the new parts have hidden the first text
			}
			return nil
		})
	})
	defer func() {
		close(ended)
		if !timer.Stop() {
			err = <-written
		}
	}()
	work()
	return nil
}

func (r *request) isPost() bool { return r.Method == http.MethodPost }

// detachedContext returns the context for making a change. The context is not cancelled with the
// request, because stopping halfway could duplicate messages.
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
			r.writeProgress(verb + " " + humanize.Count(n, "message") + ".")
		}
	}
}

// isOn parses a boolean URL parameter. Unknown values count as true.
func isOn(value string) bool {
	return !slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(strings.TrimSpace(value)))
}

// checkParameters returns an error for the first URL parameter that is invalid or repeated. The
// page ignores such values, and shows the error above its content so that the user knows.
func checkParameters(query url.Values, page string) error {
	for _, name := range slices.Sorted(maps.Keys(query)) {
		values := query[name]
		switch value := values[0]; {
		case name != "id" && len(slices.Compact(slices.Clone(values))) > 1:
			return fmt.Errorf("the address has %.100q more than once: only the first value counts", name)
		case value == "":
		case name == "period" && page != "timers" && !slices.ContainsFunc(periods[:], func(p period) bool { return p.Name == value }):
			return fmt.Errorf("period %.100q: must be 10m, hour, day or week, so the page shows the last hour", value)
		case name == "page":
			if _, err := strconv.ParseUint(value, 10, 16); err != nil {
				return fmt.Errorf("page %.100q: must be a number from 0 to %d, so this is the first page", value, maxNotePages-1)
			}
		}
	}
	return nil
}

// parseZone loads the time zone whose name page.js has put into a form. An empty name means UTC.
func parseZone(name string) (*time.Location, error) {
	zone, err := time.LoadLocation(cmp.Or(name, "UTC"))
	if err != nil {
		return nil, fmt.Errorf("%.100q is not a time zone such as Europe/Berlin", name)
	}
	return zone, nil
}

// pageURL returns a relative URL whose query has the given name-value pairs. A later pair overrides
// an earlier one, and empty values are omitted.
func pageURL(page string, pairs ...string) template.URL {
	query := url.Values{}
	for pair := range slices.Chunk(pairs, 2) {
		query.Set(pair[0], pair[1])
		if pair[1] == "" {
			query.Del(pair[0])
		}
	}
	return template.URL(page + "?" + query.Encode()) //nolint:gosec // G203: page is a constant, and the rest is escaped
}
