package ladderui

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/timer"
)

const (
	// sampleSize is the number of timers that a confirmation shows.
	sampleSize = 5
	// maxTallyMarks is how many timers may be sent while the user reads a confirmation. Each adds
	// eleven bytes to the form.
	maxTallyMarks = 10_000
)

// A prefixPage cancels or moves the timers whose keys begin with a prefix. A GET asks for
// confirmation, a POST makes the change, and a second GET shows the result.
type prefixPage struct {
	Destinations                []string
	Destination, Prefix, Action string
	ByInput                     string // the text from which By is parsed
	By                          time.Duration
	MayChange                   bool

	NeedsConfirmation bool
	Count             int
	Sample            []timer.Entry
	Tally             string // identifies the counted timers

	Receipt *receipt
	Changes timer.Changes
}

func newPrefixPage(r *request) *prefixPage {
	query := r.URL.Query()
	return &prefixPage{
		Destination: query.Get("destination"),
		Prefix:      query.Get("prefix"),
		Action:      query.Get("action"),
		ByInput:     strings.TrimSpace(query.Get("by")),
		MayChange:   r.mayChange,
	}
}

// Link returns the URL of this page. The arguments are name-value pairs of parameters to change.
func (p *prefixPage) Link(changes ...string) template.URL {
	pairs := []string{"destination", p.Destination, "prefix", p.Prefix, "action", p.Action, "by", p.ByInput}
	return pageURL("prefix", append(pairs, changes...)...)
}

// Shift describes p.By, for example as "3h later" or "1d earlier".
func (p *prefixPage) Shift() string {
	if p.By < 0 {
		return commandline.InWords(p.By.Abs()) + " earlier"
	}
	return commandline.InWords(p.By) + " later"
}

// validate checks the user's input, and sets By.
func (p *prefixPage) validate() (err error) {
	switch {
	case p.Destination == "" || p.Prefix == "":
		return errors.New("enter a destination, and the beginning of the keys")
	case p.Action == "cancel":
		return nil
	case p.Action != "move":
		return fmt.Errorf("unknown action %.100q", p.Action)
	}
	if p.By, err = commandline.ParseDuration(p.ByInput); err != nil || p.By == 0 {
		return fmt.Errorf("cannot move by %.100q: enter a duration such as 3h for later, or -1d for earlier", p.ByInput)
	}
	return nil
}

// checkPrefixForm is like validate, but also refuses a prefix that CancelAll and MoveAll would refuse.
func (h *handler) checkPrefixForm(ctx context.Context, page *prefixPage) error {
	if err := page.validate(); err != nil {
		return err
	}
	return inside.Of(h.Timers).CheckPrefix(ctx, h.Timers, h.Database, page.Destination, page.Prefix)
}

// showPrefix shows the form, the confirmation or the result. After a failed POST, it asks for
// confirmation again.
func (h *handler) showPrefix(r *request) (_ any, err error) {
	page := newPrefixPage(r)
	query := r.URL.Query()
	if !page.MayChange {
		return page, nil
	}
	if page.Action != "" {
		err = h.checkPrefixForm(r.Context(), page)
	}
	switch done := parseReceipt(query); {
	case err != nil && r.isPost(): // changeByPrefix has already reported this error
	case err != nil:
		r.write("error", err)
	case page.Action == "":
	case done != nil:
		changed, _ := strconv.Atoi(query.Get("changed"))
		late, _ := strconv.Atoi(query.Get("late"))
		page.Receipt = done
		page.Changes = timer.Changes{Changed: changed, TooLate: late}
		return page, nil
	default:
		if err := h.previewPrefix(r.Context(), page); err != nil || page.Count > 0 {
			return page, err
		}
	}
	page.Destinations, err = h.Timers.Destinations(r.Context(), h.Database)
	return page, err
}

func (h *handler) previewPrefix(ctx context.Context, page *prefixPage) (err error) {
	entries, err := h.Timers.List(ctx, h.Database, page.Destination, timer.ListOptions{Prefix: page.Prefix, Limit: sampleSize})
	if err != nil {
		return err
	}
	page.Count, page.Tally, err = inside.Of(h.Timers).Tally(ctx, h.Timers, h.Database, page.Destination, page.Prefix, maxTallyMarks)
	if err != nil {
		return err
	}
	page.Sample = entries[:min(len(entries), sampleSize)]
	page.NeedsConfirmation = true
	return nil
}

// changeByPrefix cancels or moves the timers after the user has confirmed.
func (h *handler) changeByPrefix(r *request) (template.URL, error) {
	page := newPrefixPage(r)
	if err := h.checkPrefixForm(r.Context(), page); err != nil {
		return "", err
	}
	return h.forms.once(r, func(ctx context.Context) (template.URL, error) {
		tally := r.PostForm.Get("tally")
		if tally == "" {
			return "", errors.New("nothing was done: the form is incomplete")
		}
		// The tally also detects a move by another replica or user, whereas h.forms.once only
		// detects a form that reaches this process twice.
		timers := inside.Of(h.Timers).WithTally(h.Timers, tally)
		var c timer.Changes
		kind := actionCancelTimers
		filter := describePrefix(page.Destination, page.Prefix)
		if page.Action == "move" {
			kind = actionMoveTimers
			filter += ", to " + page.Shift()
		}
		maybeApplied, err := h.inTransaction(ctx, func(db timer.DB) (err error) {
			if page.Action == "move" {
				c, err = timers.MoveAll(ctx, db, page.Destination, page.Prefix, page.By)
			} else {
				c, err = timers.CancelAll(ctx, db, page.Destination, page.Prefix)
			}
			return err
		})
		switch {
		case errors.Is(err, ladder.ErrDelayTooLong), errors.Is(err, ladder.ErrInvalidMessage):
			return "", fmt.Errorf("nothing was done: %w", err)
		case err != nil:
			return "", wrapTxError(maybeApplied, err)
		}
		h.auditedOperator(r, filter).NoteAction(ctx, kind, c.Changed)
		return page.Link("changed", strconv.Itoa(c.Changed), "late", strconv.Itoa(c.TooLate)), nil
	})
}
