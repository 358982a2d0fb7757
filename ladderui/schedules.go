package ladderui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/url"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

var errNoSchedule = errors.New("nothing was done: this schedule does not exist any more")

type schedulePage struct {
	listing
	Schedules           []listedSchedule
	InvalidDestinations []string // the list leaves out their schedules
}

type listedSchedule struct {
	timer.ScheduleEntry
	Destination string
}

func (s listedSchedule) Missed() bool { return s.Paused && time.Since(s.Next[0]) > 0 }

func (h *handler) showSchedules(r *request) (any, error) {
	query := r.URL.Query()
	if done := parseReceipt(query); done != nil && query.Has("ran") && !r.isPost() {
		r.write("ran", struct {
			*receipt
			Key string
		}{done, query.Get("ran")})
	}
	page := &schedulePage{listing: newListing(r, "schedules")}
	if err := h.listSchedules(r.Context(), page); err != nil {
		return nil, fmt.Errorf("cannot list the schedules: %w", err)
	}
	return page, nil
}

func (h *handler) listSchedules(ctx context.Context, page *schedulePage) (err error) {
	page.Destinations, page.InvalidDestinations, err = inside.Of(h.Timers).Destinations(ctx, h.Timers, h.Database)
	if err != nil {
		return err
	}
	// Timers.Destinations succeeds even if the table of schedules is missing or the database user
	// cannot read it. With no destinations, page.fill makes no query either. Query the table once
	// here, so that the page shows such an error.
	if len(page.Destinations) == 0 {
		if _, err := h.Timers.Schedules(ctx, h.Database, "any", timer.ListOptions{Limit: 1}); err != nil {
			return err
		}
	}
	return page.fill(func(destination string, options timer.ListOptions) (keys []string, err error) {
		options.Prefix = page.OnlyKey
		entries, err := h.Timers.Schedules(ctx, h.Database, destination, options)
		for _, e := range entries {
			if page.OnlyKey != "" && e.Key != page.OnlyKey {
				continue
			}
			page.Schedules = append(page.Schedules, listedSchedule{e, destination})
			keys = append(keys, e.Key)
		}
		return keys, err
	})
}

// changeSchedule pauses, resumes or ends the schedule that a form names.
func (h *handler) changeSchedule(r *request) (actionResult, error) {
	key, err := url.QueryUnescape(r.PostForm.Get("key"))
	if err != nil {
		return actionResult{}, err
	}
	destination := r.PostForm.Get("destination")
	var done string
	var change func(context.Context, timer.DB, string, string) (bool, error)
	var kind ops.ActionKind
	switch r.PostForm.Get("do") {
	case "pause":
		change = h.Timers.PauseRepeat
		kind = actionPauseSchedule
		done = "is paused. Runs that are already on their way still arrive."
	case "resume":
		change = h.Timers.ResumeRepeat
		kind = actionResumeSchedule
		done = "is resumed."
	case "end":
		change = h.Timers.EndRepeat
		kind = actionEndSchedule
		if done, err = h.describeEnd(r.Context(), destination, key); err != nil {
			return actionResult{}, err
		}
	default:
		return actionResult{}, errUnknownAction(r)
	}
	if found, err := change(r.Context(), h.Database, destination, key); err != nil || !found {
		return actionResult{}, cmp.Or(err, errNoSchedule)
	}
	h.auditedOperator(r, describeKeys(destination, key)).NoteAction(r.Context(), kind, 1)
	return actionResult{Key: key, Text: done}, nil
}

// describeEnd returns the text for a schedule that is about to be ended, which says if it will return.
func (h *handler) describeEnd(ctx context.Context, destination, key string) (string, error) {
	found, err := h.Timers.Schedules(ctx, h.Database, destination, timer.ListOptions{Prefix: key, Limit: 1})
	if slices.ContainsFunc(found, func(e timer.ScheduleEntry) bool { return e.Key == key && e.Job }) {
		return "is ended, but it returns within a minute while a relay has it in `RelayConfig.Jobs`. To stop its runs, pause it then.", err
	}
	return "is ended. A program that calls `Repeat` at its start creates it again.", err
}

// runNow handles the button "Run now", which adds an extra run of a schedule. For other buttons it
// returns "", and changeSchedule handles them.
func (h *handler) runNow(r *request) (template.URL, error) {
	if r.PostForm.Get("do") != "run" {
		return "", nil
	}
	key, err := url.QueryUnescape(r.PostForm.Get("key"))
	if err != nil {
		return "", err
	}
	return h.forms.once(r, func(ctx context.Context) (template.URL, error) {
		found, err := h.Timers.RunNow(ctx, h.Database, r.PostForm.Get("destination"), key)
		switch {
		case errors.Is(err, timer.ErrInvalidKey), errors.Is(err, timer.ErrInvalidSchedule), errors.Is(err, ladder.ErrInvalidDestination):
			return "", err
		case err != nil:
			return "", fmt.Errorf("the run may have been added, so check before you try again: %w", err)
		case !found:
			return "", errNoSchedule
		}
		h.auditedOperator(r, describeKeys(r.PostForm.Get("destination"), key)).NoteAction(ctx, actionRunSchedule, 1)
		here := newListing(r, "schedules")
		return here.Link("ran", key), nil
	})
}
