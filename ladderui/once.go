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

// maxRememberedForms is the number of forms whose results the page keeps.
const maxRememberedForms = 1000

// formDeduplicator has the results of the latest forms that must not take effect twice. Each of them has a
// random field "once".
type formDeduplicator struct {
	mu      sync.Mutex
	results map[formID]formResult
	order   []formID
}

type (
	formID     [sha256.Size]byte
	formResult func() (template.URL, error)
)

// once calls change, which returns the address of the page with its result. If the same form comes
// again, as after a double click, once waits for the first result instead.
func (f *formDeduplicator) once(r *request, change func(context.Context) (template.URL, error)) (template.URL, error) {
	if r.PostForm.Get("once") == "" {
		return "", errors.New("nothing was done: the form is incomplete")
	}
	result, again := f.loadOrStore(sha256.Sum256([]byte(r.Form.Encode())), sync.OnceValues(func() (template.URL, error) {
		ctx, cancel := r.detachedContext() // the second click ends the first request
		defer cancel()
		to, err := change(ctx)
		if r.journalErr.Load() != nil {
			to += "&unnoted=1"
		}
		return to + template.URL("&at="+strconv.FormatInt(time.Now().Unix(), 10)), err //nolint:gosec // G203: a number
	}))
	to, err := result()
	switch {
	case err != nil:
		return "", err
	case again:
		to += "&again=1"
	}
	return to, nil
}

// loadOrStore returns the result that a form already has, or else stores the fresh one.
func (f *formDeduplicator) loadOrStore(id formID, fresh formResult) (result formResult, again bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if result, again = f.results[id]; again {
		return result, true
	}
	if f.results == nil {
		f.results = map[formID]formResult{}
	}
	f.results[id], f.order = fresh, append(f.order, id)
	if len(f.order) > maxRememberedForms {
		delete(f.results, f.order[0])
		f.order = f.order[1:]
	}
	return fresh, false
}

// A receipt is what once adds to an address. The time shows that a reload has done nothing new.
type receipt struct {
	At                       time.Time
	Duplicate, JournalFailed bool
}

// parseReceipt returns nil if the address has no receipt.
func parseReceipt(query url.Values) *receipt {
	at, err := strconv.ParseInt(query.Get("at"), 10, 64)
	if err != nil {
		return nil
	}
	return &receipt{time.Unix(at, 0), query.Has("again"), query.Has("unnoted")}
}
