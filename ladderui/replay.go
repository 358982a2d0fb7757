package ladderui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/url"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// The actions on failed and parked messages, named as in the command-line tool.
const (
	verbReplay = "replay"
	verbDrop   = "drop"
)

// A messageAction is a request to replay or drop the messages with the given MessageKeys.
type messageAction struct {
	verb string
	keys []overview.MessageKey
	// overrideTarget, if set, replaces the original target of replayed messages. It names a
	// destination for parked messages, and a queue for failed messages.
	overrideTarget string
	rate           float64 // messages per second, or 0 for no limit
	allowExpired   bool    // the user has confirmed that messages lose a deadline that has passed
	messages       int     // how many of the keys a replay is expected to send
	filter, note   string  // recorded in the journal: which messages the user chose, and why
}

// pressedButton returns the verb and the scope of the button that submitted a message list. The
// scope is "all", "selected" (the messages with ticked checkboxes) or the MessageKey of one
// message.
func pressedButton(r *request) (verb, scope string) {
	verb, scope, _ = strings.Cut(r.PostForm.Get("do"), " ")
	if verb != verbReplay && verb != verbDrop {
		return "", scope
	}
	return verb, scope
}

// redirectToConfirm returns the URL of the confirmation page, or "" if the pressed button needs no
// confirmation.
func (*handler) redirectToConfirm(r *request) (template.URL, error) {
	verb, scope := pressedButton(r)
	s, err := parseSelection(r)
	if err != nil || verb == "" {
		return "", nil //nolint:nilerr // showMessages reports the error
	}
	link := s.Link("confirm", "do", verb, "to", r.PostForm.Get("to"))
	checked := r.PostForm["id"]
	needsAnswer := r.PostForm.Has("stranded") || s.Expired != ""
	switch {
	case scope == "all":
		return link, nil
	case scope != "selected" || len(checked) == 0:
		return "", nil
	case len(checked) == 1 && verb == verbReplay && !needsAnswer:
		return "", nil
	}
	return withCheckedKeys(link, checked), nil
}

func withCheckedKeys(link template.URL, ids []string) template.URL {
	if len(ids) == 0 {
		return link
	}
	return link + template.URL("&"+url.Values{"id": ids}.Encode()) //nolint:gosec // G203: Encode escapes the values
}

// replayOrDropOne handles a button of the message list that applies to a single message.
func (h *handler) replayOrDropOne(r *request, q queue, s selection) (done string, err error) {
	verb, scope := pressedButton(r)
	if scope == "selected" {
		if scope = r.PostForm.Get("id"); scope == "" {
			return "", errors.New("select at least one message first")
		}
	}
	k, ok := overview.ParseMessageKey(scope)
	if verb == "" || !ok {
		return "", errUnknownAction(r)
	}
	s.filter.InsideNumbers = true // the user has picked this message
	action := messageAction{
		verb:           verb,
		keys:           []overview.MessageKey{k},
		overrideTarget: strings.TrimSpace(r.PostForm.Get("to")),
		filter:         h.describeMessage(r, q, k),
	}
	return h.replayOrDrop(r, q, s, action)
}

// replayOrDrop performs the action on q, and returns a sentence that describes the result.
func (h *handler) replayOrDrop(r *request, q queue, s selection, action messageAction) (done string, err error) {
	ctx, cancel := r.detachedContext()
	defer cancel()
	if action.verb == verbReplay { // a replay can wait for many minutes, so a shutdown interrupts it
		var interrupt context.CancelCauseFunc
		ctx, interrupt = context.WithCancelCause(ctx)
		stop := context.AfterFunc(h.serving, func() { interrupt(fmt.Errorf("%w, so the remaining messages stay in their queue", errStopped)) })
		defer stop()
	}
	progress := r.progressCounter("Checked")
	if action.rate > 0 {
		progress = func(int) {} // a count would mislead: messages are read long before they are sent
		stop := r.startCountdown(action)
		defer stop()
	}
	if action.verb == verbReplay && action.overrideTarget != "" {
		action.filter = "to " + action.overrideTarget + ": " + action.filter
	}
	if action.allowExpired {
		action.filter = withoutDeadline + action.filter
	}
	note := r.describeClient()
	if action.note != "" {
		note = action.note + " (" + note + ")"
	}
	pending := overview.PendingKeys{}
	pending.Add(action.keys...)
	read := 0
	takes := func(m message, selected bool) bool {
		read++
		progress(read)
		return selected && pending.Take(m.Key)
	}
	operator := h.Operator.With(h.newIntent(r, action.filter, note)).Rate(action.rate)
	untilDone := ops.Until(pending.IsEmpty)
	takeFailed := func(d *ladder.Delivery) bool { return takes(s.matchFailed(d)) }
	takeParked := func(p ops.Parked) bool { return takes(s.matchParked(p)) }
	var result ops.Result
	switch {
	case action.verb == verbDrop && q.ParkingLadder == nil:
		result, err = operator.DropFailed(ctx, q.Name, note, takeFailed, untilDone)
	case action.verb == verbDrop:
		result, err = operator.DropParked(ctx, note, takeParked, untilDone)
	case q.ParkingLadder == nil:
		options := []ops.ReplayFailedOption{untilDone, r.userIDOption(), ops.To(action.overrideTarget)}
		if action.allowExpired {
			options = append(options, ops.AllowExpired())
		}
		result, err = operator.ReplayFailed(ctx, q.Name, takeFailed, options...)
	default:
		result, err = operator.ReplayParked(ctx, func(p ops.Parked) string {
			if !takeParked(p) {
				return ""
			}
			return cmp.Or(action.overrideTarget, p.Destination)
		}, nil, untilDone, r.userIDOption())
	}
	if result.Shared {
		err = errors.Join(err, overview.ErrOtherReader)
	}
	return describeResult(result, map[string]string{verbReplay: "replayed", verbDrop: "dropped"}[action.verb], err)
}

// startCountdown writes the remaining time of a rate-limited replay to the page every second. The
// caller must not write to the page until stop has returned.
func (r *request) startCountdown(action messageAction) (stop func()) {
	ctx, cancel := context.WithCancel(r.Context())
	end := time.Now().Add(time.Duration(float64(action.messages) / action.rate * float64(time.Second)))
	group := safe.Group{Logger: r.logger}
	group.Go("the countdown of a replay", func() {
		for ticks := time.Tick(time.Second); ctx.Err() == nil; {
			rest := "The last ones are on their way, or wait for room in their queue."
			if left := time.Until(end).Round(time.Second); left > 0 {
				rest = "That takes about " + commandline.InWords(left) + " more."
			}
			r.writeProgress(fmt.Sprintf("Replaying %s at %v a second. %s The replay goes on if you leave this page.", humanize.Count(action.messages, "message"), action.rate, rest))
			select {
			case <-ticks:
			case <-ctx.Done():
			}
		}
	}, safe.OnlyLog)
	return func() {
		cancel()
		group.Wait()
	}
}
