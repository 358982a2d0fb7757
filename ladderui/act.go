package ladderui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// The actions on failed and parked messages have the names of the commands.
const (
	verbReplay = "replay"
	verbDrop   = "drop"
)

// verbsByFormValue has the actions by their names in forms. Pages of earlier versions use the other names.
var verbsByFormValue = map[string]string{verbReplay: verbReplay, verbDrop: verbDrop, "retry": verbReplay, "send": verbReplay, "delete": verbDrop}

// An messageAction says what to do with the messages that have certain keys.
type messageAction struct {
	verb string
	keys []messageKey
	// to replaces the destination of parked messages, or the queue of failed ones. It can be "".
	to           string
	rate         float64 // messages a second; 0: no limit
	filter, note string  // for the journal
}

// pressedButton returns the action of a list's button, and its object: "all", "selected" for the ticked
// messages, or a key.
func pressedButton(r *request) (verb, which string) {
	verb, which, _ = strings.Cut(r.PostForm.Get("do"), " ")
	return verbsByFormValue[verb], which
}

// redirectToConfirm returns the address of the confirmation, if the button of a list needs one.
func (*handler) redirectToConfirm(r *request) (template.URL, error) {
	verb, which := pressedButton(r)
	s, err := parseSelection(r)
	if err != nil || verb == "" {
		return "", nil //nolint:nilerr // the list reports it
	}
	link, checked := s.Link("confirm", "do", verb, "to", r.PostForm.Get("to")), r.PostForm["id"]
	switch {
	case which == "all":
		return link, nil
	case which != "selected" || len(checked) == 0:
		return "", nil
	case len(checked) == 1 && verb == verbReplay && !r.PostForm.Has("stranded"):
		return "", nil
	}
	return withCheckedKeys(link, checked), nil
}

func withCheckedKeys(link template.URL, ids []string) template.URL {
	if len(ids) == 0 {
		return link
	}
	return link + template.URL("&"+url.Values{"id": ids}.Encode()) //nolint:gosec // G203: it is escaped
}

// replayOrDropOne replays or drops the one message that the button of a list means.
func (h *handler) replayOrDropOne(r *request, q queue, s selection) (done string, err error) {
	verb, which := pressedButton(r)
	if which == "selected" {
		if which = r.PostForm.Get("id"); which == "" {
			return "", errors.New("select at least one message first")
		}
	}
	k, ok := parseKey(which)
	if verb == "" || !ok {
		return "", errUnknownAction(r)
	}
	o := messageAction{verb: verb, keys: []messageKey{k}, to: strings.TrimSpace(r.PostForm.Get("to")), filter: h.describeMessage(r, q, k)}
	return h.replayOrDrop(r, q, s, o)
}

// replayOrDrop carries out an order.
func (h *handler) replayOrDrop(r *request, q queue, s selection, o messageAction) (done string, err error) {
	ctx, cancel := r.detachedContext()
	defer cancel()
	defer h.glances.invalidate()
	progress := r.progressCounter("Checked")
	if o.rate > 0 {
		progress = func(int) {} // messages are checked long before their turn
		stop := r.startCountdown(o)
		defer stop()
	}
	if o.verb == verbReplay && o.to != "" {
		o.filter = "to " + o.to + ": " + o.filter
	}
	note := r.describeClient()
	if o.note != "" {
		note = o.note + " (" + note + ")"
	}
	c, read := newPendingKeys(o.keys), 0
	takes := func(m message, selected bool) bool {
		read++
		progress(read)
		return selected && c.take(m.Key)
	}
	operator := h.Operator.With(h.newIntent(r, o.filter, note)).Until(c.isEmpty).Rate(o.rate)
	takeFailed := func(d *ladder.Delivery) bool { return takes(s.matchFailed(d)) }
	takeParked := func(p ops.Parked) bool { return takes(s.matchParked(p)) }
	var result ops.Result
	switch {
	case o.verb == verbDrop && q.ParkingLadder == nil:
		result, err = operator.DropFailed(ctx, q.Name, note, takeFailed)
	case o.verb == verbDrop:
		result, err = operator.DropParked(ctx, note, takeParked)
	case q.ParkingLadder == nil:
		result, err = operator.To(o.to).ReplayFailed(ctx, q.Name, takeFailed)
	default:
		result, err = operator.ReplayParked(ctx, func(p ops.Parked) string {
			if !takeParked(p) {
				return ""
			}
			return cmp.Or(o.to, p.Destination)
		}, nil)
	}
	return describeResult(result, map[string]string{verbReplay: "replayed", verbDrop: "dropped"}[o.verb], err)
}

// startCountdown says each second how long a slow replay still takes. Until stop returns, the caller must
// not write to the page.
func (r *request) startCountdown(o messageAction) (stop func()) {
	ctx, cancel := context.WithCancel(r.Context())
	end := time.Now().Add(time.Duration(float64(len(o.keys)) / o.rate * float64(time.Second)))
	var wg sync.WaitGroup
	wg.Go(func() {
		for ticks := time.Tick(time.Second); ctx.Err() == nil; {
			rest := "The last ones are on their way, or wait for room in their queue."
			if left := time.Until(end).Round(time.Second); left > 0 {
				rest = "That takes about " + commandline.InWords(left) + " more."
			}
			r.writeProgress(fmt.Sprintf("Replaying %s at %v a second. %s The replay goes on if you leave this page.", pluralize(len(o.keys), "message"), o.rate, rest))
			select {
			case <-ticks:
			case <-ctx.Done():
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// A pendingKeys has the keys of the messages that are still to be found. Identical messages share a key,
// so it counts them.
type pendingKeys map[messageKey]int

func newPendingKeys(keys []messageKey) pendingKeys {
	c := pendingKeys{}
	for _, k := range keys {
		c[k]++
	}
	return c
}

func (c pendingKeys) isEmpty() bool { return len(c) == 0 }

func (c pendingKeys) take(k messageKey) bool {
	wanted := c[k]
	c[k]--
	if wanted <= 1 {
		delete(c, k)
	}
	return wanted > 0
}
