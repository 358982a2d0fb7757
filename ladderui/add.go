package ladderui

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/timerlines"
	"github.com/rabbitladder/ladder/timer"
)

// maxPastedMiB limits the size of the list of timers that a user can paste into the form. A list of
// this size fits into net/http's 10 MB limit for forms even if every byte is escaped. It also has
// fewer timers than timer.MaxBatch.
const maxPastedMiB = 1

// An addPage is the template data of the form that adds timers. After a successful POST, the
// browser is redirected to this page, which then also shows the result.
type addPage struct {
	Destinations            []string
	Destination, Lines      string
	KeepExisting, MayChange bool
	Example                 string
	MaxMiB                  int

	Receipt               *receipt
	Added, Replaced, Kept int
}

// showAddForm shows the form. After a failed POST, the form keeps the user's input.
func (h *handler) showAddForm(r *request) (_ any, err error) {
	page := &addPage{
		Destination:  r.Form.Get("destination"),
		Lines:        r.PostForm.Get("lines"),
		KeepExisting: r.PostForm.Has("keep"),
		MayChange:    r.mayChange,
		Example:      timerlines.Example,
		MaxMiB:       maxPastedMiB,
	}
	if !page.MayChange {
		return page, nil
	}
	query := r.URL.Query()
	page.Receipt = parseReceipt(query)
	page.Added, _ = strconv.Atoi(query.Get("added"))
	page.Replaced, _ = strconv.Atoi(query.Get("replaced"))
	page.Kept, _ = strconv.Atoi(query.Get("kept"))
	page.Destinations, err = h.Timers.Destinations(r.Context(), h.Database)
	return page, err
}

// addTimers stores all timers of the form, or none.
func (h *handler) addTimers(r *request) (template.URL, error) {
	if len(r.PostForm.Get("lines")) > maxPastedMiB<<20 {
		return "", fmt.Errorf("nothing was stored: the text has over %d MiB: split it, or use `ladder timers schedule`", maxPastedMiB)
	}
	return h.forms.once(r, func(ctx context.Context) (template.URL, error) {
		all, lines, err := parseTimerLines(r.PostForm)
		if err != nil {
			return "", fmt.Errorf("nothing was stored: %w", err)
		}
		var results []timer.Scheduled
		maybeApplied, err := h.inTransaction(ctx, func(db timer.DB) (err error) {
			results, err = h.Timers.ScheduleMany(ctx, db, all)
			return err
		})
		if err != nil {
			return "", rewordScheduleError(err, maybeApplied, all, lines)
		}
		var replaced, kept int
		for _, result := range results {
			if result.Kept {
				kept++
			} else if result.Replaced {
				replaced++
			}
		}
		h.auditedOperator(r, describeAdded(r.PostForm.Get("destination"), all, results)).NoteAction(ctx, actionAddTimers, len(results)-kept)
		return pageURL("add", "destination", r.PostForm.Get("destination"),
			"added", strconv.Itoa(len(results)-kept), "replaced", strconv.Itoa(replaced), "kept", strconv.Itoa(kept)), nil
	})
}

// describeAdded lists the keys of the stored timers, for the action's record in the journal.
func describeAdded(destination string, all []timer.Timer, results []timer.Scheduled) string {
	var keys []string
	for i, t := range all {
		if !results[i].Kept {
			keys = append(keys, t.Key)
		}
	}
	return describeKeys(destination, keys...)
}

// parseTimerLines returns the timers in the form's text, and the line number of each.
func parseTimerLines(form url.Values) (all []timer.Timer, lines []int, err error) {
	zone, err := parseZone(form.Get("zone"))
	if err != nil {
		return nil, nil, err
	}
	now := time.Now().In(zone)
	input := []byte(form.Get("lines"))
	ifAbsent := form.Has("keep")
	err = timerlines.Read(input, form.Get("destination"), now, ifAbsent, func(t timerlines.Timer) error {
		if t.IsExported() {
			return errors.New("this page would give the message a new ID: import an export with `ladder timers schedule`")
		}
		lines = append(lines, t.Line)
		all = append(all, timer.Timer{
			Destination: form.Get("destination"),
			Key:         t.Key,
			Delay:       t.Delay,
			At:          t.At,
			Deadline:    t.Deadline,
			ContentType: t.ContentType,
			Headers:     t.Headers,
			Body:        t.Body,
			IfAbsent:    ifAbsent,
		})
		return nil
	})
	return all, lines, err
}

// rewordScheduleError replaces the timer's index in an error of ScheduleMany with its line number,
// by parsing the error text. The ladder command instead finds an invalid timer with a dry run. We
// cannot do that, because the fake Timers of package timertest would really store the timers.
func rewordScheduleError(err error, maybeApplied bool, all []timer.Timer, lines []int) error {
	text := err.Error()
	for i, t := range all {
		switch why, found := strings.CutSuffix(text, fmt.Sprintf(" (timer %d, key %.300q)", i, t.Key)); {
		case found && errors.Is(err, ladder.ErrInvalidDestination):
			return errors.New("nothing was stored: " + why)
		case found:
			return fmt.Errorf("nothing was stored: line %d: %s", lines[i], why)
		}
	}
	return wrapTxError(maybeApplied, err)
}
