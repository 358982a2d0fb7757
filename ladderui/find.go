package ladderui

import (
	"context"
	"fmt"
	"html/template"
	"strings"
	"time"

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
		Permit:      h.permitSearch(r, strings.TrimSpace(page.Text)),
		LockQueue: func(ctx context.Context, queue string) (func(), error) {
			return h.lockMessages(ctx, queue, findLockTimeout)
		},
		Progress: func(done, total int) {
			r.writeProgress(fmt.Sprintf("Searched %s of %s.", humanize.Number(done), humanize.Count(total, "place")))
		},
	}
	if h.Timers != nil {
		search.SearchTimers = func(ctx context.Context, text string) ([]timersearch.Table, error) {
			return h.searchTimers(ctx, text, search.Permit)
		}
	}
	page.Answer, err = search.Run(r.Context())
	return page, err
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
	return matchURL(place.Name, p.Answer.Text)
}

// matchURL returns the URL of the page of a queue's message that has the text.
func matchURL(queue, text string) template.URL {
	return pageURL("message", "queue", queue, "search", text)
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
