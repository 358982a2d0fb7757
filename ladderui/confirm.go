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
	maxConfirmGroups = 20
	minReplayRate    = 0.001 // as in [ops.Operator.Rate]
	// maxReplayDuration is well within the hour of [request.lasting]. It is also below RabbitMQ's
	// consumer_timeout of 30 minutes, which ends a replay that holds skipped messages for so long.
	maxReplayDuration = 25 * time.Minute
)

// A confirmPage shows the messages that a replay or a drop would take, and asks.
type confirmPage struct {
	Queue       queue
	Selection   selection
	Verb        string
	CheckedKeys []string // keys; without any, the page is about the whole selection
	// NeedsConfirmation is true if the messages are counted, and nothing has been done to them.
	NeedsConfirmation bool
	Scan              ops.Scan
	Unsearchable      int // as in a listPage
	groupSummary
	Fingerprint fingerprint
	// Unroutable is the number of messages whose destination or queue does not exist. Missing has the
	// first of those names. Suggestion is one of the Targets that do exist, or "".
	Unroutable     int
	MissingTargets []string
	Targets        []string
	Suggestion     string
	// The form, as it was typed.
	To, Rate, Note string

	keys         []messageKey
	checkedNames []string // of ticked messages
}

// Link returns the address of this page.
func (p *confirmPage) Link() template.URL {
	return withCheckedKeys(p.Selection.Link("confirm", "do", p.Verb), p.CheckedKeys)
}

// showConfirm counts the messages of a selection. For a POST it replays or drops those that an earlier
// request has counted.
func (h *handler) showConfirm(r *request) (any, error) {
	q, end, err := h.lockQueue(r)
	if err != nil {
		return nil, err
	}
	defer end()
	typed := func(name string) string { return strings.TrimSpace(r.FormValue(name)) }
	p := &confirmPage{Queue: q, Verb: typed("do"), CheckedKeys: r.Form["id"], To: typed("to"), Rate: typed("rate"), Note: typed("note")}
	if p.Verb != verbReplay && p.Verb != verbDrop {
		return nil, fmt.Errorf("nothing was done: the action is %.100q: must be replay or drop", p.Verb)
	}
	if p.Selection, err = parseSelection(r); err != nil {
		return nil, err
	}
	t := h.loadReplayTargets(r, q)
	if err := h.countSelected(r, p, t); err != nil {
		return p, err
	}
	if !r.isPost() {
		p.suggestTargets(t)
		return p, nil
	}
	o, err := p.parseAction(r.PostForm.Get("seen"), t)
	if err != nil {
		p.suggestTargets(t)
		return p, fmt.Errorf("nothing was done: %w", err)
	}
	p.NeedsConfirmation = false
	r.writeResult(h.replayOrDrop(r, q, p.Selection, o))
	return p, nil
}

// countSelected reads the whole queue, or up to the last ticked message.
func (h *handler) countSelected(r *request, p *confirmPage, t *replayTargets) (err error) {
	checked := pendingKeys{}
	for _, text := range p.CheckedKeys {
		if k, ok := parseKey(text); ok {
			checked[k]++
		}
	}
	ctx := r.Context()
	if r.isPost() { // the action follows even if the browser leaves
		detached, cancel := r.detachedContext()
		defer cancel()
		ctx = detached
	}
	whole := len(p.CheckedKeys) == 0
	all, read, progress := groupSet{}, 0, r.progressCounter("Counted")
	p.Scan, err = p.Queue.scan(ctx, h.Operator, p.Selection, func(m message, selected bool) bool {
		read++
		progress(read)
		if whole && m.unsearchable {
			p.Unsearchable++
		}
		if selected && (whole || checked.take(m.Key)) {
			all.add(m)
			p.add(m, t)
		}
		return whole || !checked.isEmpty()
	})
	if err != nil {
		return err
	}
	// The numbers are exact for what the button takes. The groups get no buttons of their own.
	shown := p.Queue
	shown.MayChange = false
	p.NeedsConfirmation, p.groupSummary, p.Fingerprint = true, all.summarize(maxConfirmGroups, len(p.keys), ops.Scan{}, shown, p.Selection), fingerprintOf(p.keys)
	return nil
}

func (p *confirmPage) add(m message, t *replayTargets) {
	p.keys = append(p.keys, m.Key)
	if len(p.CheckedKeys) > 0 {
		p.checkedNames = append(p.checkedNames, m.Name())
	}
	if name, missing := t.missingTarget(m); missing {
		p.Unroutable++
		if at, found := slices.BinarySearch(p.MissingTargets, name); !found {
			p.MissingTargets = slices.Insert(p.MissingTargets, at, name)
			p.MissingTargets = p.MissingTargets[:min(len(p.MissingTargets), maxConfirmGroups)]
		}
	}
}

// suggestTargets offers other targets. It suggests one only if all messages lack the same one.
func (p *confirmPage) suggestTargets(t *replayTargets) {
	p.Targets = t.names()
	switch {
	case len(p.MissingTargets) != 1 || p.Unroutable < p.Messages:
	case p.Queue.ParkingLadder != nil:
		p.Suggestion, _ = suggestDestination(p.MissingTargets[0], t.report)
	default:
		p.Suggestion = closestName(p.MissingTargets[0], p.Targets)
	}
}

// parseAction checks the form. Its messages are those of the fingerprint, without later ones.
func (p *confirmPage) parseAction(fingerprint string, t *replayTargets) (o messageAction, err error) {
	seen, ok := parseFingerprint(fingerprint)
	if !ok {
		return o, errors.New("the messages must be counted first")
	}
	o = messageAction{verb: p.Verb, note: p.Note, filter: describeIDs(p.checkedNames)}
	o.keys = slices.DeleteFunc(p.keys, func(k messageKey) bool { return k.unixMilli > seen.newest })
	switch {
	case len(o.keys) == 0 || fingerprintOf(o.keys) != seen:
		return o, errors.New("these messages have changed since they were counted, or the form came twice: check them again")
	case len(p.CheckedKeys) == 0:
		var labels []string // the link of an earlier version can name several groups
		for _, g := range p.Groups {
			labels = append(labels, g.Label)
		}
		o.filter = p.Selection.describe(p.Queue, strings.Join(labels, `" or "`))
	}
	if err := checkNote(p.Note); err != nil || p.Verb == verbDrop {
		return o, err
	}
	switch o.to = p.To; {
	case o.to == "" && p.Unroutable == p.Messages:
		return o, errors.New("these messages have no queue: say where to replay them")
	case o.to != "" && p.Queue.ParkingLadder != nil && !t.has(o.to):
		return o, fmt.Errorf("no queue is bound to destination %.255q", o.to)
	}
	o.rate, err = p.parseRate(len(o.keys))
	return o, err
}

// parseRate returns the typed rate, or 0 if there is none.
func (p *confirmPage) parseRate(messages int) (float64, error) {
	if p.Rate == "" {
		return 0, nil
	}
	rate, err := strconv.ParseFloat(p.Rate, 64)
	if err != nil || math.IsNaN(rate) || math.IsInf(rate, 0) || rate < minReplayRate {
		return 0, fmt.Errorf("the rate is %.100q: must be a number of messages a second, at least %v", p.Rate, minReplayRate)
	}
	if float64(messages)/rate <= maxReplayDuration.Seconds() {
		return rate, nil
	}
	flags := fmt.Sprintf(" --dry-run --rate %v", rate)
	return 0, fmt.Errorf("at %v a second, %s would take longer than the %v minutes that the page allows. Raise the rate to %v, "+
		"or use the command: add filters to %s until it counts the right messages, then remove --dry-run",
		rate, pluralize(messages, "message"), maxReplayDuration.Minutes(), math.Ceil(float64(messages)/maxReplayDuration.Seconds()*100)/100,
		replayCommandPrefix.ReplaceAllString(p.Queue.ReplayCommand, "${0}"+flags))
}

// replayCommandPrefix matches a command up to its verb, which can also occur in the name of a ladder.
var replayCommandPrefix = regexp.MustCompile(`^(?:'[^']*'|\\'|[^'\\])*? (?:failed|parking) replay`)

// A fingerprint stands for the messages that a page has counted, however many they are.
type fingerprint struct {
	newest  int64 // the time of the last one
	count   int
	hashSum uint64
}

func fingerprintOf(keys []messageKey) fingerprint {
	f := fingerprint{newest: math.MinInt64, count: len(keys)}
	for _, k := range keys {
		f.newest, f.hashSum = max(f.newest, k.unixMilli), f.hashSum+k.hash
	}
	return f
}

func (f fingerprint) String() string { return fmt.Sprintf("%d.%d.%x", f.newest, f.count, f.hashSum) }

func parseFingerprint(text string) (f fingerprint, ok bool) {
	_, err := fmt.Sscanf(text, "%d.%d.%x", &f.newest, &f.count, &f.hashSum)
	return f, err == nil
}
