package ladderui

import (
	"errors"
	"fmt"
	"html/template"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

const (
	groupsToConfirm = 20
	leastRate       = 0.001 // as in [ops.Operator.Rate]
	// longestReplay is well within the hour of [request.lasting]. It is also below RabbitMQ's
	// consumer_timeout of 30 minutes, which ends a replay that holds skipped messages for so long.
	longestReplay = 25 * time.Minute
)

// A confirmPage shows the messages that a replay or a drop would take, and asks.
type confirmPage struct {
	Queue     queue
	Selection selection
	Verb      string
	Ticked    []string // keys; without any, the page is about the whole selection
	// Asks is true if the messages are counted, and nothing has been done to them.
	Asks       bool
	Scan       ops.Scan
	Unsearched int // as in a listPage
	summary
	Seen fingerprint
	// Stranded is the number of messages whose destination or queue does not exist. Missing has the
	// first of those names. Suggestion is one of the Targets that do exist, or "".
	Stranded   int
	Missing    []string
	Targets    []string
	Suggestion string
	// The form, as it was typed.
	To, Rate, Note string

	keys  []key
	names []string // of ticked messages
}

// Link returns the address of this page.
func (p *confirmPage) Link() template.URL {
	return withTicked(p.Selection.Link("confirm", "do", p.Verb), p.Ticked)
}

// confirm counts the messages of a selection. For a POST it replays or drops those that an earlier
// request has counted.
func (h *handler) confirm(r *request) (any, error) {
	q, end, err := h.open(r)
	if err != nil {
		return nil, err
	}
	defer end()
	typed := func(name string) string { return strings.TrimSpace(r.FormValue(name)) }
	p := &confirmPage{Queue: q, Verb: typed("do"), Ticked: r.Form["id"], To: typed("to"), Rate: typed("rate"), Note: typed("note")}
	if p.Verb != replay && p.Verb != drop {
		return nil, fmt.Errorf("nothing was done: the action is %.100q: must be replay or drop", p.Verb)
	}
	if p.Selection, err = parseSelection(r); err != nil {
		return nil, err
	}
	t := h.targets(r, q)
	if err := h.count(r, p, t); err != nil {
		return p, err
	}
	if !r.isPost() {
		p.suggest(t)
		return p, nil
	}
	o, err := p.order(r.PostForm.Get("seen"), t)
	if err != nil {
		p.suggest(t)
		return p, fmt.Errorf("nothing was done: %w", err)
	}
	p.Asks = false
	r.report(h.act(r, q, p.Selection, o))
	return p, nil
}

// count reads the whole queue, or up to the last ticked message.
func (h *handler) count(r *request, p *confirmPage, t *targets) (err error) {
	ticked := choice{}
	for _, text := range p.Ticked {
		if k, ok := parseKey(text); ok {
			ticked[k]++
		}
	}
	ctx := r.Context()
	if r.isPost() { // the action follows even if the browser leaves
		lasting, cancel := r.lasting()
		defer cancel()
		ctx = lasting
	}
	whole := len(p.Ticked) == 0
	all, read, progress := groups{}, 0, r.counter("Counted")
	p.Scan, err = p.Queue.scan(ctx, h.Operator, p.Selection, func(m message, selected bool) bool {
		read++
		progress(read)
		if whole && m.unsearched {
			p.Unsearched++
		}
		if selected && (whole || ticked.takes(m.Key)) {
			all.add(m)
			p.add(m, t)
		}
		return whole || !ticked.done()
	})
	if err != nil {
		return err
	}
	// The numbers are exact for what the button takes. The groups get no buttons of their own.
	shown := p.Queue
	shown.CanAct = false
	p.Asks, p.summary, p.Seen = true, all.largest(groupsToConfirm, len(p.keys), ops.Scan{}, shown, p.Selection), fingerprintOf(p.keys)
	return nil
}

func (p *confirmPage) add(m message, t *targets) {
	p.keys = append(p.keys, m.Key)
	if len(p.Ticked) > 0 {
		p.names = append(p.names, m.Name())
	}
	if name, missing := t.missing(m); missing {
		p.Stranded++
		if at, found := slices.BinarySearch(p.Missing, name); !found {
			p.Missing = slices.Insert(p.Missing, at, name)
			p.Missing = p.Missing[:min(len(p.Missing), groupsToConfirm)]
		}
	}
}

// suggest offers other targets. It suggests one only if all messages lack the same one.
func (p *confirmPage) suggest(t *targets) {
	p.Targets = t.names()
	switch {
	case len(p.Missing) != 1 || p.Stranded < p.Messages:
	case p.Queue.Parks != nil:
		p.Suggestion, _ = nearest(p.Missing[0], t.report)
	default:
		p.Suggestion = closest(p.Missing[0], p.Targets)
	}
}

// order checks the form. Its messages are those of the fingerprint, without later ones.
func (p *confirmPage) order(fingerprint string, t *targets) (o order, err error) {
	seen, ok := parseFingerprint(fingerprint)
	if !ok {
		return o, errors.New("the messages must be counted first")
	}
	o = order{verb: p.Verb, note: p.Note, filter: named(p.names)}
	o.keys = slices.DeleteFunc(p.keys, func(k key) bool { return k.at > seen.newest })
	switch {
	case len(o.keys) == 0 || fingerprintOf(o.keys) != seen:
		return o, errors.New("these messages have changed since they were counted, or the form came twice: check them again")
	case len(p.Ticked) == 0:
		var whys []string // the link of an earlier version can name several groups
		for _, g := range p.Groups {
			whys = append(whys, g.Why)
		}
		o.filter = p.Selection.inWords(p.Queue, strings.Join(whys, `" or "`))
	}
	if err := checkNote(p.Note); err != nil || p.Verb == drop {
		return o, err
	}
	switch o.to = p.To; {
	case o.to == "" && p.Stranded == p.Messages:
		return o, errors.New("these messages have no queue: say where to replay them")
	case o.to != "" && p.Queue.Parks != nil && !t.has(o.to):
		return o, fmt.Errorf("no queue is bound to destination %.255q", o.to)
	}
	o.rate, err = p.rate(len(o.keys))
	return o, err
}

// rate returns the typed rate, or 0 if there is none.
func (p *confirmPage) rate(messages int) (float64, error) {
	if p.Rate == "" {
		return 0, nil
	}
	rate, err := strconv.ParseFloat(p.Rate, 64)
	if err != nil || math.IsNaN(rate) || math.IsInf(rate, 0) || rate < leastRate {
		return 0, fmt.Errorf("the rate is %.100q: must be a number of messages a second, at least %v", p.Rate, leastRate)
	}
	if float64(messages)/rate <= longestReplay.Seconds() {
		return rate, nil
	}
	flags := fmt.Sprintf(" --dry-run --rate %v", rate)
	return 0, fmt.Errorf("at %v a second, %s would take longer than the %v minutes that the page allows. Raise the rate to %v, "+
		"or use the command: add filters to %s until it counts the right messages, then remove --dry-run",
		rate, count(messages, "message"), longestReplay.Minutes(), math.Ceil(float64(messages)/longestReplay.Seconds()*100)/100,
		upToReplay.ReplaceAllString(p.Queue.Replay, "${0}"+flags))
}

// upToReplay matches a command up to its verb, which can also occur in the name of a ladder.
var upToReplay = regexp.MustCompile(`^(?:'[^']*'|\\'|[^'\\])*? (?:failed|parking) replay`)

// A fingerprint stands for the messages that a page has counted, however many they are.
type fingerprint struct {
	newest int64 // the time of the last one
	count  int
	sum    uint64
}

func fingerprintOf(keys []key) fingerprint {
	f := fingerprint{newest: math.MinInt64, count: len(keys)}
	for _, k := range keys {
		f.newest, f.sum = max(f.newest, k.at), f.sum+k.hash
	}
	return f
}

func (f fingerprint) String() string { return fmt.Sprintf("%d.%d.%x", f.newest, f.count, f.sum) }

func parseFingerprint(text string) (f fingerprint, ok bool) {
	_, err := fmt.Sscanf(text, "%d.%d.%x", &f.newest, &f.count, &f.sum)
	return f, err == nil
}
