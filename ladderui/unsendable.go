package ladderui

import (
	"context"
	"errors"
	"slices"

	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/timer"
)

// The warning about unsendable timers lists at most maxUnsendableDestinations destinations. A timer
// is unsendable if the relays, which publish due timers, have given up on it.
const maxUnsendableDestinations = 5

var errNotUnsendable = errors.New("nothing was done: this timer is not unsendable any more")

// findUnsendable sets page.UnsendableDestinations, looking only at the selected destinations.
func (h *handler) findUnsendable(ctx context.Context, page *timerPage) error {
	// Skip the queries below if Status finds no unsendable timers. If Status fails, try the queries
	// anyway: Status also reads the table of schedules, which they do not need.
	if status, err := h.Timers.Status(ctx, h.Database); err == nil && status.Unsendable == 0 {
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

// deleteUnsendable cancels an unsendable timer. It refuses if a waiting timer has the same key,
// because Cancel would remove both, and the waiting timer may be a corrected replacement.
func (h *handler) deleteUnsendable(r *request, destination, key string) (string, error) {
	entries, err := h.timersWithKey(r.Context(), destination, key)
	switch {
	case err != nil:
		return "", err
	case !slices.ContainsFunc(entries, isUnsendable):
		return "", errNotUnsendable
	case slices.ContainsFunc(entries, isWaiting):
		return "", errors.New("nothing was done: a waiting timer has the same key. Cancel that one to cancel both, or wait until it is sent")
	}
	return h.cancelTimer(r, destination, key)
}

// A resendPrompt asks the user whether to resend other timers too. Timers.Resend takes a key
// prefix, so resending Key also resends Others, the unsendable timers whose keys begin with Key.
type resendPrompt struct {
	Destination, Key string
	Others           []timer.Entry
	More             bool
}

// newResendPrompt returns a nil prompt if resending the key would affect no other keys.
func (h *handler) newResendPrompt(ctx context.Context, destination, key string) (*resendPrompt, error) {
	others, err := h.Timers.List(ctx, h.Database, destination, timer.ListOptions{Unsendable: true, Prefix: key, After: key, Limit: keysPerPage})
	if err != nil || len(others) == 0 {
		return nil, err
	}
	return &resendPrompt{destination, key, others, len(others) >= keysPerPage}, nil
}

func (h *handler) resend(r *request, destination, key string) (string, error) {
	ctx := r.Context()
	// Looking up the timer also rejects an empty key, for which Resend would match all timers.
	entries, err := h.timersWithKey(ctx, destination, key)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(entries, isUnsendable) {
		return "", errNotUnsendable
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
		return "", errNotUnsendable
	}
	h.auditedOperator(r, describePrefix(destination, key)).NoteAction(ctx, actionResendTimers, n)
	if n > 1 {
		return "and " + humanize.Count(n-1, "other timer") + " are back with the relays, which try again.", nil
	}
	return "is back with the relays, which try again.", nil
}
