package ladderui

import (
	"cmp"
	"context"
	"errors"
	"html/template"
	"slices"

	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/timer"
)

// The warning about unsendable timers lists at most maxUnsendableDestinations destinations. A timer
// is unsendable if the relays, which publish due timers, have given up on it.
const maxUnsendableDestinations = 5

var (
	errNotUnsendable = errors.New("nothing was done: this timer is not unsendable any more")
	errNotResendable = errors.New("nothing was done: this timer is not unsendable any more, and has no long wait for another attempt")
)

// findFailed sets page.BackingOff, and page.UnsendableDestinations for the selected destinations.
func (h *handler) findFailed(ctx context.Context, page *timerPage) error {
	status, err := h.Timers.Status(ctx, h.Database)
	page.BackingOff = int(status.BackingOff)
	// Skip the queries below if Status finds no unsendable timers. If Status fails, try the queries
	// anyway: Status also reads the table of schedules, which they do not need.
	if err == nil && status.Unsendable == 0 {
		return nil
	}
	for _, destination := range page.selectedDestinations() {
		entries, err := h.Timers.List(ctx, h.Database, destination, timer.ListOptions{Unsendable: true, Limit: 1})
		switch {
		case err != nil:
			return err
		case len(entries) == 0:
		case len(page.UnsendableDestinations) == maxUnsendableDestinations:
			page.MoreUnsendable = true
			return nil
		default:
			page.UnsendableDestinations = append(page.UnsendableDestinations, destination)
		}
	}
	return nil
}

// deleteUnsendable cancels an unsendable timer. It refuses if the timer has since been resent or
// replaced.
func (h *handler) deleteUnsendable(r *request, destination, key, id string) (string, error) {
	if found, err := h.isUnsendable(r.Context(), destination, key, id); err != nil || !found {
		return "", cmp.Or(err, errNotUnsendable)
	}
	return h.cancelTimer(r, destination, key, id)
}

// isUnsendable reports whether an unsendable timer has the key and the message ID.
func (h *handler) isUnsendable(ctx context.Context, destination, key, id string) (bool, error) {
	entries, err := h.timersWithKey(ctx, destination, key)
	return slices.ContainsFunc(entries, func(e timer.Entry) bool { return e.Unsendable && e.MessageID == id }), err
}

// A resendPrompt asks the user whether to resend other timers too. Timers.Resend takes a key
// prefix, so resending Key also resends Others, the failed timers whose keys begin with Key.
type resendPrompt struct {
	Destination, Key string
	Others           []timer.Entry
	More             bool
	Link             template.URL // of the list of timers
}

// resendOrAsk resends a timer if that affects no other keys. Otherwise it shows a resendPrompt, and
// returns "".
func (h *handler) resendOrAsk(r *request, destination, key string) (string, error) {
	others, err := h.resendableWithLongerKeys(r.Context(), destination, key)
	if err != nil {
		return "", err
	}
	if len(others) == 0 {
		return h.resend(r, destination, key)
	}
	here := newListing(r, "timers")
	r.write("resend prompt", resendPrompt{
		Destination: destination,
		Key:         key,
		Others:      others,
		More:        len(others) >= keysPerPage,
		Link:        here.Link(),
	})
	return "", nil
}

// resendableWithLongerKeys returns up to keysPerPage timers that Resend would select besides key.
func (h *handler) resendableWithLongerKeys(ctx context.Context, destination, key string) (found []timer.Entry, _ error) {
	const timersPerQuery = 1000
	options := timer.ListOptions{Prefix: key, After: key, Limit: timersPerQuery}
	if status, err := h.Timers.Status(ctx, h.Database); err == nil && status.BackingOff == 0 {
		options.Unsendable = true // List then skips the waiting timers, which can be very many
	}
	for len(found) < keysPerPage {
		entries, err := h.Timers.List(ctx, h.Database, destination, options)
		if err != nil || len(entries) == 0 {
			return found, err
		}
		for _, e := range entries {
			if isResendable(e) {
				found = append(found, e)
			}
			options.After = e.Key
		}
	}
	return found[:keysPerPage], nil
}

func (h *handler) resend(r *request, destination, key string) (string, error) {
	ctx := r.Context()
	// Looking up the timer also rejects an empty key, for which Resend would match all timers.
	entries, err := h.timersWithKey(ctx, destination, key)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(entries, isResendable) {
		return "", errNotResendable
	}
	var n int
	maybeApplied, err := h.inTransaction(ctx, func(db timer.DB) (err error) {
		n, err = h.Timers.Resend(ctx, db, destination, key)
		return err
	})
	switch {
	case err != nil:
		return "", wrapTxError(maybeApplied, err)
	case n == 0:
		return "", errNotResendable
	}
	h.auditedOperator(r, describePrefix(destination, key)).NoteAction(ctx, actionResendTimers, n)
	if n > 1 {
		return "and " + humanize.Count(n-1, "other timer") + " are back with the relays, which try again.", nil
	}
	return "is back with the relays, which try again.", nil
}
