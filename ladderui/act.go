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
	replay = "replay"
	drop   = "drop"
)

// verbs has the actions by their names in forms. Pages of earlier versions use the other names.
var verbs = map[string]string{replay: replay, drop: drop, "retry": replay, "send": replay, "delete": drop}

// An order says what to do with the messages that have certain keys.
type order struct {
	verb string
	keys []key
	// to replaces the destination of parked messages, or the queue of failed ones. It can be "".
	to           string
	rate         float64 // messages a second; 0: no limit
	filter, note string  // for the journal
}

// pressed returns the action of a list's button, and its object: "all", "selected" for the ticked
// messages, or a key.
func pressed(r *request) (verb, which string) {
	verb, which, _ = strings.Cut(r.PostForm.Get("do"), " ")
	return verbs[verb], which
}

// askFirst returns the address of the confirmation, if the button of a list needs one.
func (*handler) askFirst(r *request) (template.URL, error) {
	verb, which := pressed(r)
	s, err := parseSelection(r)
	if err != nil || verb == "" {
		return "", nil //nolint:nilerr // the list reports it
	}
	link, ticked := s.Link("confirm", "do", verb, "to", r.PostForm.Get("to")), r.PostForm["id"]
	switch {
	case which == "all":
		return link, nil
	case which != "selected" || len(ticked) == 0:
		return "", nil
	case len(ticked) == 1 && verb == replay && !r.PostForm.Has("stranded"):
		return "", nil
	}
	return withTicked(link, ticked), nil
}

func withTicked(link template.URL, ids []string) template.URL {
	if len(ids) == 0 {
		return link
	}
	return link + template.URL("&"+url.Values{"id": ids}.Encode()) //nolint:gosec // G203: it is escaped
}

// actOnOne replays or drops the one message that the button of a list means.
func (h *handler) actOnOne(r *request, q queue, s selection) (done string, err error) {
	verb, which := pressed(r)
	if which == "selected" {
		if which = r.PostForm.Get("id"); which == "" {
			return "", errors.New("select at least one message first")
		}
	}
	k, ok := parseKey(which)
	if verb == "" || !ok {
		return "", errUnknown(r)
	}
	o := order{verb: verb, keys: []key{k}, to: strings.TrimSpace(r.PostForm.Get("to")), filter: h.describe(r, q, k)}
	return h.act(r, q, s, o)
}

// act carries out an order.
func (h *handler) act(r *request, q queue, s selection, o order) (done string, err error) {
	ctx, cancel := r.lasting()
	defer cancel()
	defer h.glances.forget()
	progress := r.counter("Checked")
	if o.rate > 0 {
		progress = func(int) {} // messages are checked long before their turn
		stop := r.countDown(o)
		defer stop()
	}
	if o.verb == replay && o.to != "" {
		o.filter = "to " + o.to + ": " + o.filter
	}
	note := r.origin()
	if o.note != "" {
		note = o.note + " (" + note + ")"
	}
	c, read := choose(o.keys), 0
	takes := func(m message, selected bool) bool {
		read++
		progress(read)
		return selected && c.takes(m.Key)
	}
	operator := h.Operator.With(h.intent(r, o.filter, note)).Until(c.done).Rate(o.rate)
	takeFailed := func(d *ladder.Delivery) bool { return takes(s.failed(d)) }
	takeParked := func(p ops.Parked) bool { return takes(s.parked(p)) }
	var result ops.Result
	switch {
	case o.verb == drop && q.Parks == nil:
		result, err = operator.DropFailed(ctx, q.Name, note, takeFailed)
	case o.verb == drop:
		result, err = operator.DropParked(ctx, note, takeParked)
	case q.Parks == nil:
		result, err = operator.To(o.to).ReplayFailed(ctx, q.Name, takeFailed)
	default:
		result, err = operator.ReplayParked(ctx, func(p ops.Parked) string {
			if !takeParked(p) {
				return ""
			}
			return cmp.Or(o.to, p.Destination)
		}, nil)
	}
	return outcome(result, map[string]string{replay: "replayed", drop: "dropped"}[o.verb], err)
}

// countDown says each second how long a slow replay still takes. Until stop returns, the caller must
// not write to the page.
func (r *request) countDown(o order) (stop func()) {
	ctx, cancel := context.WithCancel(r.Context())
	end := time.Now().Add(time.Duration(float64(len(o.keys)) / o.rate * float64(time.Second)))
	var wg sync.WaitGroup
	wg.Go(func() {
		for ticks := time.Tick(time.Second); ctx.Err() == nil; {
			rest := "The last ones are on their way, or wait for room in their queue."
			if left := time.Until(end).Round(time.Second); left > 0 {
				rest = "That takes about " + commandline.InWords(left) + " more."
			}
			r.tell(fmt.Sprintf("Replaying %s at %v a second. %s The replay goes on if you leave this page.", count(len(o.keys), "message"), o.rate, rest))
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

// A choice has the keys of the messages that are still to be found. Identical messages share a key,
// so it counts them.
type choice map[key]int

func choose(keys []key) choice {
	c := choice{}
	for _, k := range keys {
		c[k]++
	}
	return c
}

func (c choice) done() bool { return len(c) == 0 }

func (c choice) takes(k key) bool {
	wanted := c[k]
	c[k]--
	if wanted <= 1 {
		delete(c, k)
	}
	return wanted > 0
}
