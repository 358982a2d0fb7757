package ladderui

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"strings"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/timersearch"
)

const (
	findTimeout = 30 * time.Second
	// findLockTimeout is long enough for another search to finish with a queue.
	findLockTimeout = 5 * time.Second
)

type findPage struct {
	Text   string
	Answer *overview.Answer // nil if nothing was searched
}

// showFind searches all places for a text. Without a text, it shows only the form.
func (h *handler) showFind(r *request) (_ any, err error) {
	page := &findPage{Text: r.FormValue("text")}
	if page.Text == "" {
		return page, nil
	}
	search := overview.Search{
		Operator:    h.Operator,
		Text:        page.Text,
		Timeout:     findTimeout,
		ReadJournal: h.readJournal,
		LockQueue: func(ctx context.Context, queue string) (func(), error) {
			return h.queueLocks.lock(ctx, queue, findLockTimeout)
		},
		Progress: func(done, total int) {
			r.writeProgress(fmt.Sprintf("Searched %s of %s.", humanize.Number(done), humanize.Count(total, "place")))
		},
	}
	if h.Authorize != nil {
		search.Permit = h.permitSearch(r, strings.TrimSpace(page.Text))
	}
	if h.Timers != nil {
		search.LockDatabase = h.lockDatabase
		search.Destinations = func(ctx context.Context) ([]string, error) {
			ctx, cancel := context.WithTimeout(ctx, optionalDataTimeout)
			defer cancel()
			return h.Timers.Destinations(ctx, h.Database)
		}
		search.SearchTimers = func(ctx context.Context, text string) ([]timersearch.Table, error) {
			return inside.Of(h.Timers).Search(ctx, h.Timers, h.Database, text)
		}
	}
	page.Answer, err = search.Run(r.Context())
	h.countsCache.invalidate() // queue lengths cached during the search miss its unacked messages
	return page, err
}

// lockDatabase lets one search at a time read the tables. That takes seconds, and the pool can be
// the one that the service needs for its own work.
func (h *handler) lockDatabase(ctx context.Context) (unlock func(), err error) {
	unlock, err = h.taskLocks.lock(ctx, "find", lockTimeout)
	if err != nil {
		return nil, errors.New("other searches are reading the database: try again when they have finished")
	}
	return unlock, nil
}

// permitSearch returns a function that asks Authorize about the page that lists a place.
//
// The function runs in the search's goroutines. As in the request's own goroutine, the calls of
// Authorize do not overlap, and a panic does not end the service.
func (h *handler) permitSearch(r *request, text string) func(overview.Place) error {
	var mu sync.Mutex
	return func(place overview.Place) (err error) {
		address := string(listURL(place, text))
		name, _, _ := strings.Cut(address, "?")
		mu.Lock()
		defer mu.Unlock()
		defer func() {
			if recover() != nil {
				err = fmt.Errorf("the function Authorize has panicked when asked about the page %q", name)
			}
		}()
		if !h.allowsPage(r, address) {
			return fmt.Errorf("you are not allowed to search here, because Authorize refuses the page %q", name)
		}
		return nil
	}
}

// Link returns the URL of the list that shows a place's matches, or "" if the page has none.
func (p *findPage) Link(place overview.Place) template.URL {
	cannotOpen := place.Limited || place.Kind == overview.StoppedMessages
	if len(place.Commands) == 0 || len(place.Keys) > 0 || cannotOpen {
		return ""
	}
	return listURL(place, p.Answer.Text)
}

// listURL returns the URL of the list that searches only one place. No page lists the stopped
// messages, so they get the URL that any other queue would have.
func listURL(place overview.Place, text string) template.URL {
	switch place.Kind {
	case overview.FailedMessages, overview.ParkedMessages, overview.StoppedMessages:
		return pageURL("messages", "queue", place.Name, "search", text)
	case overview.WaitingRetries, overview.HeldKeys:
		return pageURL("retrying", "queue", place.Name, "search", text)
	case overview.History:
		return pageURL("history", "queue", place.Name, "search", text, "period", "week")
	case overview.Timers, overview.Outbox, overview.Schedules:
		return pageURL(timerPageOf(place), "destination", place.Name, "search", text)
	default:
		return ""
	}
}

// MessageLink returns the URL of a queue's only matching message, or "".
func (p *findPage) MessageLink(place overview.Place) template.URL {
	isListed := place.Kind == overview.FailedMessages || place.Kind == overview.ParkedMessages
	if !isListed || place.Limited || place.Matches != 1 {
		return ""
	}
	return pageURL("message", "queue", place.Name, "search", p.Answer.Text)
}

// KeyLink returns the URL of the timer or schedule with exactly this key.
func (*findPage) KeyLink(place overview.Place, key string) template.URL {
	return pageURL(timerPageOf(place), "destination", place.Name, "only", key)
}

func timerPageOf(place overview.Place) string {
	if place.Kind == overview.Schedules {
		return "schedules"
	}
	return "timers"
}
