package ladderui

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/timer"
)

const timerPreviewBytes = 2 << 10

type timerPage struct {
	listing
	Filter                 timer.Filter
	Periods                []tab
	Charts                 []chart
	Loaded                 bool // Total and Timers are valid
	Total                  int
	Timers                 []listedTimer
	Forecast               *timer.Forecast // runs of schedules in the selected period; nil if no period is selected
	UnsendableDestinations []string        // destinations with timers that could not be published and are no longer retried
	MoreUnsendable         bool
	BackingOff             int // timers of all destinations whose next attempt is over 30 seconds away
}

// Runs returns the first run of each schedule in the selected period, for at most keysPerPage
// schedules.
func (p *timerPage) Runs() []timer.Run {
	return p.Forecast.First[:min(len(p.Forecast.First), keysPerPage)]
}

type listedTimer struct{ timer.DueEntry }

func (t listedTimer) MissesDeadline() bool { return overview.MissesDeadline(t.Due, t.Deadline) }

func (t listedTimer) Text() string {
	body := t.Body
	cut := t.Size > len(t.Body)
	for i := 1; cut && i < utf8.UTFMax && !utf8.Valid(body); i++ { // truncation may have split a UTF-8 sequence
		body = t.Body[:len(t.Body)-i]
	}
	text := message{ContentType: t.ContentType, body: body}.preview(2 * timerPreviewBytes)
	if cut {
		text += "…"
	}
	return text
}

func (h *handler) showTimers(r *request) (_ any, err error) {
	ctx := r.Context()
	page := &timerPage{listing: newListing(r, "timers")}
	if page.Destinations, err = h.Timers.Destinations(ctx, h.Database); err != nil {
		return nil, err
	}
	if err := h.findFailed(ctx, page); err != nil {
		return nil, err
	}
	now, err := page.selectPeriod(r.URL.Query().Get("period"))
	if err == nil && page.OnlyKey != "" {
		return page, h.listTimersWithKey(ctx, page)
	}
	if err == nil {
		err = h.listTimers(ctx, page)
	}
	if err == nil && !page.Unsendable {
		err = h.addForecast(ctx, page, now)
	}
	return page, err // show the page even after an error, so that the user can correct the search
}

// listTimers loads this page's timers, and counts the matching timers on all pages.
func (h *handler) listTimers(ctx context.Context, page *timerPage) error {
	after, err := h.pageCursor(ctx, &page.listing)
	if err != nil {
		return err
	}
	entries, err := h.Timers.ListDue(ctx, h.Database, page.Filter, timer.DueOptions{
		After:     after,
		Limit:     keysPerPage + 1,
		BodyBytes: timerPreviewBytes,
	})
	if err != nil {
		return err
	}
	total, err := h.Timers.CountDue(ctx, h.Database, page.Filter)
	if err != nil {
		return err
	}
	if len(entries) > keysPerPage {
		entries = entries[:keysPerPage]
		last := entries[keysPerPage-1]
		due := last.Due.UTC().Format(time.RFC3339Nano)
		page.Next = page.First("from", last.Destination, "after", last.Key, "due", due, "id", last.MessageID)
	}
	page.Total = total[0]
	page.Loaded = true
	for _, e := range entries {
		page.Timers = append(page.Timers, listedTimer{e})
	}
	return nil
}

// listTimersWithKey loads the timers that have exactly the key page.OnlyKey. A timer.Filter can
// select only a prefix, but among the timers with one due time, the shortest key comes first.
func (h *handler) listTimersWithKey(ctx context.Context, page *timerPage) error {
	wanted, err := h.timersWithKey(ctx, page.Destination, page.OnlyKey)
	if err != nil {
		return err
	}
	for _, e := range wanted {
		filter := timer.Filter{
			Destination: page.Destination,
			Prefix:      e.Key,
			Since:       e.Due,
			Until:       e.Due.Add(time.Microsecond),
		}
		entries, err := h.Timers.ListDue(ctx, h.Database, filter, timer.DueOptions{Limit: len(wanted), BodyBytes: timerPreviewBytes})
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(entries, func(found timer.DueEntry) bool { return found.MessageID == e.MessageID }); i >= 0 {
			page.Timers = append(page.Timers, listedTimer{entries[i]})
		}
	}
	page.Total = len(page.Timers)
	page.Loaded = true
	return nil
}

// pageCursor returns the last timer of the previous page. If the URL has no due time, the timer is
// looked up by its key. If that timer no longer exists, the list starts from the beginning.
func (h *handler) pageCursor(ctx context.Context, l *listing) (e timer.DueEntry, err error) {
	e.Destination = l.afterDestination
	e.Key = l.afterKey
	e.MessageID = l.afterID
	switch {
	case l.afterDue != "":
		if e.Due, err = time.Parse(time.RFC3339Nano, l.afterDue); err != nil {
			return e, fmt.Errorf("due %.100q in the address is not a time in RFC 3339", l.afterDue)
		}
	case l.afterDestination != "":
		var found []timer.Entry
		if found, err = h.timersWithKey(ctx, l.afterDestination, l.afterKey); len(found) > 0 {
			e.Entry = found[0]
		}
	}
	return e, err
}

// addForecast adds the charts, and the schedules that run in the selected period.
func (h *handler) addForecast(ctx context.Context, page *timerPage, now time.Time) error {
	hours := hourlyChart(&page.listing, now)
	days := dailyChart(&page.listing, now)
	if _, err := h.fillDueCharts(ctx, page.Filter, &hours, &days); err != nil {
		return err
	}
	page.Charts = []chart{hours, days}
	if page.Since+page.Until == "" {
		return nil
	}
	forecast, err := h.Timers.Forecast(ctx, h.Database, page.Filter)
	if err == nil {
		page.Forecast = &forecast
	}
	return err
}

// changeTimer cancels, moves or resends the timer that the form names.
func (h *handler) changeTimer(r *request) (actionResult, error) {
	destination := r.PostForm.Get("destination")
	key, err := url.QueryUnescape(r.PostForm.Get("key"))
	if err != nil {
		return actionResult{}, err
	}
	id := r.PostForm.Get("message")
	var done string
	switch r.PostForm.Get("do") {
	case "cancel":
		done, err = h.cancelTimer(r, destination, key, id)
	case "move":
		done, err = h.moveTimer(r, destination, key)
	case "delete":
		done, err = h.deleteUnsendable(r, destination, key, id)
	case "resend":
		done, err = h.resendOrAsk(r, destination, key)
	case "resend together":
		done, err = h.resend(r, destination, key)
	default:
		err = errUnknownAction(r)
	}
	return actionResult{Key: key, Text: done}, err
}

const timerGoneText = "does not exist: it was sent, cancelled or replaced."

// cancelTimer cancels the message with the ID, and leaves other messages that have the same key.
func (h *handler) cancelTimer(r *request, destination, key, id string) (string, error) {
	ctx := r.Context()
	wasUnsendable, err := h.isUnsendable(ctx, destination, key, id)
	if err != nil {
		return "", err
	}
	exactKey := key
	if !strings.HasSuffix(key, id) {
		exactKey += "@" + id
	}
	verdict, err := h.Timers.Cancel(ctx, h.Database, destination, exactKey)
	if err != nil {
		return "", err
	}
	done := timerGoneText
	changed := 0
	switch {
	case verdict == timer.Cancelled:
		done = "is cancelled: its message will not be sent."
		changed = 1
	case verdict == timer.TooLate && wasUnsendable:
		done = "is cancelled, but an earlier attempt may have delivered its message."
		changed = 1
	case verdict == timer.TooLate:
		done = "is already being sent: it is too late."
	}
	h.auditedOperator(r, describeKeys(destination, key)).NoteAction(ctx, actionCancelTimers, changed)
	return done, nil
}

func (h *handler) moveTimer(r *request, destination, key string) (string, error) {
	due, err := parseDueTime(r.PostForm.Get("due"), r.PostForm.Get("zone"), time.Now())
	if err != nil {
		return "", err
	}
	before, err := h.timersWithKey(r.Context(), destination, key)
	if err != nil {
		return "", err
	}
	verdict, err := h.Timers.Move(r.Context(), h.Database, destination, key, due)
	done := timerGoneText
	changed := 0
	switch {
	case err != nil:
		return "", err
	case verdict == timer.Moved:
		done = "is due " + commandline.FromNow(time.Until(due)) + ", at " + formatUTC(due) + " UTC."
		if slices.ContainsFunc(before, func(e timer.Entry) bool { return missesDeadline(e, due) }) {
			done += " Its deadline does not move and is earlier, so consumers will send the message to their failed queue unhandled."
		}
		changed = 1
	case verdict == timer.TooLate:
		done = "is already being sent, is unsendable or was resent: it is too late."
	}
	filter := describeKeys(destination, key) + ", to " + formatUTC(due) + " UTC"
	h.auditedOperator(r, filter).NoteAction(r.Context(), actionMoveTimers, changed)
	return done, nil
}

// timersWithKey returns all timers with the key. There can be several, because a key can be reused
// while its older timers are being sent, or after sending them has failed for good.
func (h *handler) timersWithKey(ctx context.Context, destination, key string) ([]timer.Entry, error) {
	entries, err := h.Timers.List(ctx, h.Database, destination, timer.ListOptions{Prefix: key, Limit: 1}) // List returns all timers of a key, even beyond Limit
	return slices.DeleteFunc(entries, func(e timer.Entry) bool { return e.Key != key }), err
}

func isWaiting(e timer.Entry) bool    { return e.Attempts == 0 }
func isResendable(e timer.Entry) bool { return e.Unsendable || e.BackingOff }

// missesDeadline reports whether a timer can be moved, and would be too old at the given due time.
func missesDeadline(e timer.Entry, due time.Time) bool {
	isMovable := isWaiting(e) && e.Error == ""
	return isMovable && overview.MissesDeadline(due, e.Deadline)
}

// parseDueTime parses "now", a delay from now, or a time in the named zone. It rejects past times.
func parseDueTime(text, zoneName string, now time.Time) (due time.Time, err error) {
	zone, err := parseZone(zoneName)
	if err != nil {
		return due, err
	}
	if strings.EqualFold(strings.TrimSpace(text), "now") {
		return now, nil
	}
	if delay, err := commandline.ParseDuration(strings.TrimSpace(text)); err == nil {
		due = now.Add(delay)
	} else if due, err = commandline.ParseTime(text, zone); err != nil {
		return due, fmt.Errorf("%w; a delay such as 3h or 7d works, too", err)
	}
	if due.Before(now) {
		return due, fmt.Errorf("%q is in the past: type now to send the message at once", text)
	}
	return due, nil
}
