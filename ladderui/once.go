package ladderui

import (
	"context"
	"crypto/sha256"
	"errors"
	"html/template"
	"net/url"
	"strconv"
	"sync"
	"time"
)

const maxRememberedForms = 1000

// A formDeduplicator remembers the results of recent form submissions, so that a form that is
// submitted twice takes effect only once. A hidden random field named "once" makes each rendered
// form unique.
type formDeduplicator struct {
	mu      sync.Mutex
	results map[formID]formResult
	order   []formID
}

type (
	formID     [sha256.Size]byte
	formResult func() (template.URL, error)
)

// once runs the change function, which returns the URL of a result page. If the same form is
// submitted again, as after a double click, the second request waits for the first one's result.
func (f *formDeduplicator) once(r *request, change func(context.Context) (template.URL, error)) (template.URL, error) {
	if r.PostForm.Get("once") == "" {
		return "", errors.New("nothing was done: the form is incomplete")
	}
	id := sha256.Sum256([]byte(r.Form.Encode()))
	changeOnce := sync.OnceValues(func() (template.URL, error) {
		ctx, cancel := r.detachedContext() // on a second click, the browser cancels the first request
		defer cancel()
		to, err := change(ctx)
		if r.journalErr.Load() != nil {
			to += "&unnoted=1"
		}
		return to + template.URL("&at="+strconv.FormatInt(time.Now().Unix(), 10)), err //nolint:gosec // G203: a number needs no escaping
	})
	result, again := f.loadOrStore(id, changeOnce)
	to, err := result()
	switch {
	case err != nil:
		return "", err
	case again:
		to += "&again=1"
	}
	return to, nil
}

// loadOrStore works like sync.Map.LoadOrStore, but keeps only the last maxRememberedForms results.
func (f *formDeduplicator) loadOrStore(id formID, fresh formResult) (result formResult, again bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if result, again = f.results[id]; again {
		return result, true
	}
	if f.results == nil {
		f.results = map[formID]formResult{}
	}
	f.results[id] = fresh
	f.order = append(f.order, id)
	if len(f.order) > maxRememberedForms {
		delete(f.results, f.order[0])
		f.order = f.order[1:]
	}
	return fresh, false
}

// A receipt holds the parameters that formDeduplicator.once adds to the URL of a result page. The
// page shows the time of the change, so that users can see that a reload made no second change.
type receipt struct {
	At                       time.Time
	Duplicate, JournalFailed bool
}

// parseReceipt returns nil if the URL has no receipt.
func parseReceipt(query url.Values) *receipt {
	at, err := strconv.ParseInt(query.Get("at"), 10, 64)
	if err != nil {
		return nil
	}
	return &receipt{time.Unix(at, 0), query.Has("again"), query.Has("unnoted")}
}
