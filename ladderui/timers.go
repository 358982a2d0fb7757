package ladderui

import (
	"context"
	"fmt"
	"html/template"
	"net/url"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/timer"
)

// timersPerPage is the size of a page of timers.
const timersPerPage = 100

type timerPage struct {
	Destinations        []string
	Destination, Search string // Destination is "" for all
	CanAct              bool
	Timers              []listedTimer
	Here, Next          template.URL
}

type listedTimer struct {
	timer.Entry
	Destination string
}

// timers shows timers, after cancelling or moving one for a POST.
func (h *handler) timers(r *request) (any, error) {
	query := r.URL.Query() // the form has the destination of one timer
	page := &timerPage{Destination: query.Get("destination"), Search: strings.TrimSpace(query.Get("search")), CanAct: r.mayChange}
	if r.isPost() {
		r.report(h.change(r))
	}
	var err error
	if page.Destinations, err = h.Timers.Destinations(r.Context(), h.Database); err == nil {
		err = h.listTimers(r.Context(), page, query.Get("from"), query.Get("after"))
	}
	if err != nil {
		return nil, err
	}
	return page, nil
}

// listTimers fills a page with the timers that follow a key of the destination from.
func (h *handler) listTimers(ctx context.Context, page *timerPage, from, after string) error {
	link := func(from, after string) template.URL {
		return address("timers", "destination", page.Destination, "search", page.Search, "from", from, "after", after)
	}
	page.Here = link(from, after)
	destinations := page.Destinations
	if page.Destination != "" {
		destinations = []string{page.Destination}
	}
	for _, destination := range destinations {
		if destination < from {
			continue
		}
		options := timer.ListOptions{Contains: page.Search, Limit: timersPerPage - len(page.Timers)}
		if destination == from {
			options.After = after
		}
		entries, err := h.Timers.List(ctx, h.Database, destination, options)
		if err != nil {
			return err
		}
		for _, e := range entries {
			page.Timers = append(page.Timers, listedTimer{e, destination})
		}
		if len(page.Timers) >= timersPerPage {
			page.Next = link(destination, entries[len(entries)-1].Key)
			break
		}
	}
	return nil
}

// change cancels or moves the timer that a form names.
func (h *handler) change(r *request) (string, error) {
	destination := r.PostForm.Get("destination")
	key, err := url.QueryUnescape(r.PostForm.Get("key"))
	if err != nil {
		return "", err
	}
	var verdict timer.Verdict
	var done string
	switch r.PostForm.Get("do") {
	case "cancel":
		verdict, err = h.Timers.Cancel(r.Context(), h.Database, destination, key)
		done = "is cancelled: its message will not be sent."
	case "move":
		var due time.Time
		if due, err = instant(r.PostForm.Get("due"), r.PostForm.Get("zone"), time.Now()); err != nil {
			return "", err
		}
		verdict, err = h.Timers.Move(r.Context(), h.Database, destination, key, due)
		done = "is due " + commandline.FromNow(time.Until(due)) + ", at " + utc(due) + " UTC."
	default:
		return "", errUnknown(r)
	}
	switch verdict {
	case timer.TooLate:
		done = "is already being sent: it is too late."
	case timer.Absent:
		done = "does not exist: it was sent or cancelled."
	default:
	}
	if err != nil {
		return "", err
	}
	return key + " " + done, nil
}

// instant parses a delay from now, or a time in a zone.
func instant(text, zoneName string, now time.Time) (due time.Time, err error) {
	zone, err := parseZone(zoneName)
	if err != nil {
		return due, err
	}
	if delay, err := commandline.ParseDuration(strings.TrimSpace(text)); err == nil {
		due = now.Add(delay)
	} else if due, err = commandline.ParseTime(text, zone); err != nil {
		return due, fmt.Errorf("%w; a delay such as 3h or 7d works, too", err)
	}
	if due.Before(now) {
		return due, fmt.Errorf("%q is in the past: use 0s to send the message now", text)
	}
	return due, nil
}
