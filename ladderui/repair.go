package ladderui

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// repair realigns the ladder, or pauses or resumes a queue.
func (h *handler) repair(r *request) (done string, err error) {
	ctx, cancel := r.lasting()
	defer cancel()
	defer h.glances.forget()
	action, escaped, _ := strings.Cut(r.PostForm.Get("do"), " ")
	queue, err := url.QueryUnescape(escaped)
	switch {
	case err != nil:
	case action == "pause":
		done, err = h.pause(ctx, r, queue)
	case action == "resume":
		done, err = queue+" is resumed. Its consumers start within five seconds.", h.acting(r, "").Resume(ctx, queue)
	case action == "realign":
		return h.realign(r)
	default:
		err = errUnknown(r)
	}
	if err != nil {
		return "", err
	}
	return done, nil
}

// pause pauses a queue for the time in a form, or else without an end.
func (h *handler) pause(ctx context.Context, r *request, queue string) (done string, err error) {
	const then = " Its consumers stop taking messages within 20 seconds."
	typed, note := strings.TrimSpace(r.PostForm.Get("for")), strings.TrimSpace(r.PostForm.Get("note"))
	if err := checkNote(note); err != nil {
		return "", fmt.Errorf("nothing was done: %w", err)
	}
	operator := h.Operator.With(h.intent(r, r.origin(), note)) // the queue's page shows this note, so it lacks the origin
	if typed == "" || typed == "ever" {
		return queue + " is paused." + then, operator.Pause(ctx, queue)
	}
	d, err := commandline.ParseDuration(typed)
	if err != nil {
		return "", fmt.Errorf("nothing was done: %w", err)
	}
	return queue + " is paused for " + commandline.InWords(d) + "." + then, operator.PauseFor(ctx, queue, d)
}

func (h *handler) realign(r *request) (done string, err error) {
	end, err := h.tasks.take(r.Context(), "levels", longWait)
	if err != nil {
		return "", err
	}
	defer end()
	ctx, cancel := r.lasting()
	defer cancel()
	progress := r.counter("Realigned")
	result, err := h.acting(r, "").Realign(ctx, func(so ops.Result) { progress(so.Done) })
	return outcome(result, "back on time", err)
}

// outcome says what an operation has done, and returns its first errors.
func outcome(result ops.Result, done string, err error) (string, error) {
	if result.Shared {
		err = errors.Join(err, errors.New("another reader held messages of this queue, and they were skipped: try again"))
	}
	done = count(result.Done, "message") + " " + done + "."
	if len(result.Unseen) > 0 {
		done += " (" + strings.Join(result.Unseen, "; ") + ")"
	}
	return done, errors.Join(append([]error{err}, result.Errors[:min(10, len(result.Errors))]...)...)
}

func errUnknown(r *request) error {
	return fmt.Errorf("nothing was done: unknown action %.100q", r.PostForm.Get("do"))
}
