package ladderui

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// handleOverviewButton pauses or resumes a queue, or realigns the ladder. Realigning puts waiting
// messages back on schedule, for example after a broker restart.
func (h *handler) handleOverviewButton(r *request) (actionResult, error) {
	ctx, cancel := r.detachedContext()
	defer cancel()
	action, escaped, _ := strings.Cut(r.PostForm.Get("do"), " ")
	queue, err := url.QueryUnescape(escaped)
	var done string
	switch {
	case err != nil:
	case action == "pause":
		done, err = h.pause(ctx, r, queue)
	case action == "resume":
		err = h.auditedOperator(r, "").Resume(ctx, queue)
		done = "is resumed. Its consumers start within five seconds."
	case action == "realign":
		done, err = h.realign(r)
		return actionResult{Text: done}, err // a part may be done despite an error
	default:
		err = errUnknownAction(r)
	}
	if err != nil {
		return actionResult{}, err
	}
	return actionResult{Key: queue, Text: done}, nil
}

// pause pauses a queue for the duration that the user has entered, or else indefinitely.
func (h *handler) pause(ctx context.Context, r *request, queue string) (done string, err error) {
	const then = " Its consumers stop taking messages within 20 seconds."
	typed := strings.TrimSpace(r.PostForm.Get("for"))
	note := strings.TrimSpace(r.PostForm.Get("note"))
	if err := checkNote(note); err != nil {
		return "", fmt.Errorf("nothing was done: %w", err)
	}
	// Other actions put the client's IP address into Intent.Note. A pause uses Intent.Filter
	// instead, because the queue's page displays the Note as the reason for the pause.
	operator := h.Operator.With(h.newIntent(r, r.describeClient(), note))
	if typed == "" || typed == "ever" {
		return "is paused." + then, operator.Pause(ctx, queue)
	}
	d, err := commandline.ParseDuration(typed)
	if err != nil {
		return "", fmt.Errorf("nothing was done: %w", err)
	}
	return "is paused for " + commandline.InWords(d) + "." + then, operator.PauseFor(ctx, queue, d)
}

func (h *handler) realign(r *request) (done string, err error) {
	unlock, err := h.taskLocks.lock(r.Context(), "levels", lockTimeout)
	if err != nil {
		return "", err
	}
	defer unlock()
	defer h.afterReading()
	ctx, cancel := r.detachedContext()
	defer cancel()
	progress := r.progressCounter("Realigned")
	realigned, err := h.auditedOperator(r, "").Realign(ctx, func(so ops.Result) { progress(so.Done) }, r.userIDOption())
	if realigned.Shared {
		err = errors.Join(err, errors.New("another reader held messages of the levels, and they were skipped: try again"))
	}
	return describeResult(realigned, "back on time", err)
}

// describeResult returns a sentence such as "3 messages replayed.", and joins err with the first
// ten errors of the result.
func describeResult(result ops.Result, done string, err error) (string, error) {
	done = humanize.Count(result.Done, "message") + " " + done + "."
	if result.DroppedUserIDs > 0 {
		done += " " + humanize.Count(result.DroppedUserIDs, "message") + " lost the UserId."
	}
	if len(result.Unseen) > 0 {
		done += " (" + strings.Join(result.Unseen, "; ") + ")"
	}
	errs := resultErrors(result)
	return done, errors.Join(append([]error{err}, errs[:min(10, len(errs))]...)...)
}

func errUnknownAction(r *request) error {
	return fmt.Errorf("nothing was done: unknown action %.100q", r.PostForm.Get("do"))
}
