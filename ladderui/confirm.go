package ladderui

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

const (
	maxConfirmGroups = 20
	maxNamedLeft     = 10
	minReplayRate    = 0.001 // messages per second; the minimum of [ops.Operator.Rate]
	// maxReplayDuration is well below the one-hour timeout of [request.detachedContext]. It is also
	// below RabbitMQ's consumer_timeout of 30 minutes, which matters because skipped messages stay
	// unacked until the replay ends.
	maxReplayDuration = 25 * time.Minute
)

// A confirmPage summarizes the messages that a replay or drop would affect, and asks the user to
// confirm.
type confirmPage struct {
	Queue       queue
	Selection   selection
	Verb        string
	CheckedKeys []string // messages whose checkboxes are ticked; empty means the whole selection
	// NeedsConfirmation is true if the messages have been counted, but not yet replayed or dropped.
	NeedsConfirmation bool
	Scan              ops.Scan
	Unsearchable      int // number of messages omitted because they could not be searched
	// Left counts the selected messages that a drop must leave. WhyLeft names the first few.
	Left    int
	WhyLeft []error
	groupSummary
	Fingerprint fingerprint
	// Unroutable counts the messages whose target (a destination or queue) does not exist.
	// MissingTargets lists the first few such targets, and Targets lists the existing ones.
	// Suggestion is the existing target that was probably meant, or "". QueueHint says that the
	// only missing destination is the name of a queue.
	Unroutable     int
	MissingTargets []string
	Targets        []string
	Suggestion     string
	QueueHint      string
	HasUserIDs     bool // at least one message has a UserId
	KeptExpired    int  // how many selected messages a replay leaves; Messages does not count them
	// The form's fields, as the user typed them.
	To, Rate, Note string

	keys       []overview.MessageKey
	checkedIDs []string // IDs of the checked messages, for the journal
}

// LeavesNumbers reports whether a message stays because it matches only inside a longer number.
func (p *confirmPage) LeavesNumbers() bool {
	return errors.Is(errors.Join(p.WhyLeft...), ops.ErrInsideNumber)
}

// Link returns the URL of this page. The arguments are name-value pairs of parameters to change.
func (p *confirmPage) Link(more ...string) template.URL {
	return withCheckedKeys(p.Selection.Link("confirm", append(more, "do", p.Verb)...), p.CheckedKeys)
}

// AllowsExpired reports whether the user asks to replay failed messages without their deadline.
func (p *confirmPage) AllowsExpired() bool {
	return p.Verb == verbReplay && p.Queue.ParkingLadder == nil && p.Selection.Expired != ""
}

// showConfirm counts the selected messages and asks for confirmation. On a POST, it replays or
// drops the messages that the user has confirmed.
func (h *handler) showConfirm(r *request) (any, error) {
	q, unlock, err := h.lockQueue(r)
	if err != nil {
		return nil, err
	}
	defer unlock()
	typed := func(name string) string { return strings.TrimSpace(r.FormValue(name)) }
	p := &confirmPage{
		Queue:       q,
		Verb:        typed("do"),
		CheckedKeys: r.Form["id"],
		To:          typed("to"),
		Rate:        typed("rate"),
		Note:        typed("note"),
	}
	if p.Verb != verbReplay && p.Verb != verbDrop {
		return nil, fmt.Errorf("nothing was done: the action is %.100q: must be replay or drop", p.Verb)
	}
	if p.Selection, err = parseSelection(r); err != nil {
		return nil, err
	}
	p.Selection.filter.InsideNumbers = len(p.CheckedKeys) > 0 // the user has picked these messages
	t := h.loadReplayTargets(r, q)
	if err := h.countSelected(r, p, t); err != nil {
		return p, err
	}
	if !r.isPost() {
		p.suggestTargets(t)
		return p, nil
	}
	action, err := p.parseAction(r.PostForm.Get("seen"), t)
	if err != nil {
		p.suggestTargets(t)
		return p, fmt.Errorf("nothing was done: %w", err)
	}
	p.NeedsConfirmation = false
	r.writeResult(h.replayOrDrop(r, q, p.Selection, action))
	return p, nil
}

// countSelected counts and groups the selected messages. If the user has ticked checkboxes, the
// scan stops once it has found those messages. Otherwise it covers the whole queue.
func (h *handler) countSelected(r *request, p *confirmPage, t *replayTargets) (err error) {
	checked := overview.PendingKeys{}
	for _, text := range p.CheckedKeys {
		if k, ok := overview.ParseMessageKey(text); ok {
			checked.Add(k)
		}
	}
	ctx := r.Context()
	if r.isPost() { // a confirmed action must run even if the browser disconnects
		detached, cancel := r.detachedContext()
		defer cancel()
		ctx = detached
	}
	whole := len(p.CheckedKeys) == 0
	all := overview.GroupSet{}
	read := 0
	progress := r.progressCounter("Counted")
	choose := func(m message, selected bool) bool {
		read++
		progress(read)
		if whole && m.unsearchable {
			p.Unsearchable++
		}
		return selected && (whole || checked.Take(m.Key))
	}
	count := func(m message) {
		// The fingerprint includes expired messages, or each deadline that passes would void it.
		p.keys = append(p.keys, m.Key)
		if p.Verb == verbReplay && m.IsExpired() && !p.AllowsExpired() {
			p.KeptExpired++
			return
		}
		all.Add(m.Message)
		p.add(m, t)
	}
	isDone := func() bool { return !whole && checked.IsEmpty() }
	if p.Verb == verbDrop {
		err = p.tryDrop(ctx, h.Operator, choose, count, ops.Until(isDone))
	} else {
		p.Scan, err = p.Queue.scan(ctx, h.Operator, p.Selection, func(m message, selected bool) bool {
			if choose(m, selected) {
				count(m)
			}
			return !isDone()
		})
	}
	if err != nil {
		return err
	}
	// Clear MayChange to hide each group's own replay button. Pass an empty Scan, because an
	// incomplete Scan would show the counts as lower bounds. Here they are exact: the action
	// affects only the counted messages.
	shown := p.Queue
	shown.MayChange = false
	summary := newGroupSummary(all.Sorted(), len(p.keys)-p.KeptExpired, ops.Scan{}, shown, p.Selection)
	p.groupSummary = summary.Largest(maxConfirmGroups)
	p.Fingerprint = fingerprintOf(p.keys)
	p.NeedsConfirmation = true
	return nil
}

// tryDrop makes a dry run, and calls count with each chosen message that a drop would delete.
func (p *confirmPage) tryDrop(
	ctx context.Context, o *ops.Operator, choose func(m message, selected bool) bool, count func(message), until ops.ScanOption,
) (err error) {
	var current message
	remember := func(m message, selected bool) bool {
		current = m
		return choose(m, selected)
	}
	if p.Queue.ParkingLadder != nil {
		o = o.For(p.Queue.ParkingLadder)
	}
	o = inside.Of(o).OnChosen(o, func(whyLeft error) {
		if whyLeft == nil {
			count(current)
			return
		}
		p.Left++
		if p.Left <= maxNamedLeft {
			p.WhyLeft = append(p.WhyLeft, whyLeft)
		}
	})
	const note = "none is dropped"
	var result ops.Result
	if p.Queue.ParkingLadder != nil {
		chooseParked := func(m ops.Parked) bool { return remember(p.Selection.matchParked(m)) }
		result, err = o.DropParked(ctx, note, chooseParked, until, ops.DryRun())
	} else {
		chooseFailed := func(d *ladder.Delivery) bool { return remember(p.Selection.matchFailed(d)) }
		result, err = o.DropFailed(ctx, p.Queue.Name, note, chooseFailed, until, ops.DryRun())
	}
	p.Scan.Shared = result.Shared
	return err
}

func (p *confirmPage) add(m message, t *replayTargets) {
	p.HasUserIDs = p.HasUserIDs || m.HasUserID()
	if len(p.CheckedKeys) > 0 {
		p.checkedIDs = append(p.checkedIDs, m.Name())
	}
	if name, missing := t.missingTarget(m); missing {
		p.Unroutable++
		if at, found := slices.BinarySearch(p.MissingTargets, name); !found && name != "" {
			p.MissingTargets = slices.Insert(p.MissingTargets, at, name)
			p.MissingTargets = p.MissingTargets[:min(len(p.MissingTargets), maxConfirmGroups)]
		}
	}
}

// suggestTargets lists the targets that the user can replay to. It preselects a similarly named
// target only if all messages have the same missing target.
func (p *confirmPage) suggestTargets(t *replayTargets) {
	p.Targets = t.names()
	if len(p.MissingTargets) == 1 && t.source.ParkingLadder != nil {
		p.QueueHint = overview.QueueHint(p.MissingTargets[0], t.report)
	}
	if len(p.MissingTargets) == 1 && p.Unroutable >= p.Messages {
		p.Suggestion = suggest.ClosestName(p.MissingTargets[0], p.Targets)
	}
}

// parseAction validates the submitted form and returns its action. The fingerprint identifies the
// messages that the user confirmed. The action leaves out messages that have arrived since then.
func (p *confirmPage) parseAction(fingerprint string, t *replayTargets) (action messageAction, err error) {
	seen, ok := parseFingerprint(fingerprint)
	if !ok {
		return action, errors.New("the messages must be counted first")
	}
	action = messageAction{verb: p.Verb, note: p.Note, filter: describeIDs(p.checkedIDs), allowExpired: p.AllowsExpired()}
	action.keys = slices.DeleteFunc(p.keys, func(k overview.MessageKey) bool { return k.UnixMilli > seen.newest })
	action.messages = min(len(action.keys), p.Messages)
	switch {
	case action.messages == 0 || fingerprintOf(action.keys) != seen:
		return action, errors.New("these messages have changed since they were counted, or the form came twice: check them again")
	case len(p.CheckedKeys) == 0:
		action.filter = p.Selection.describe(p.Queue, p.Groups[0].Label)
	}
	if err := checkNote(p.Note); err != nil || p.Verb == verbDrop {
		return action, err
	}
	switch action.overrideTarget = p.To; {
	case action.overrideTarget == "" && p.Unroutable == p.Messages:
		return action, errors.New("these messages have no queue: say where to replay them")
	case action.overrideTarget != "" && p.Queue.ParkingLadder != nil && !t.has(action.overrideTarget):
		return action, fmt.Errorf("no queue is bound to destination %.255q", action.overrideTarget)
	}
	action.rate, err = p.parseRate(action.messages)
	return action, err
}

// parseRate returns the rate that the user entered, or 0 if the field is empty.
func (p *confirmPage) parseRate(messages int) (float64, error) {
	if p.Rate == "" {
		return 0, nil
	}
	rate, err := strconv.ParseFloat(p.Rate, 64)
	finite := !math.IsNaN(rate) && !math.IsInf(rate, 0)
	if err != nil || !finite || rate < minReplayRate {
		return 0, fmt.Errorf("the rate is %.100q: must be a number of messages a second, at least %v", p.Rate, minReplayRate)
	}
	if float64(messages)/rate <= maxReplayDuration.Seconds() {
		return rate, nil
	}
	flags := fmt.Sprintf(" --dry-run --rate %v", rate)
	return 0, fmt.Errorf("at %v a second, %s would take longer than the %v minutes that the page allows. Raise the rate to %v, "+
		"or use the command: add filters to %s until it counts the right messages, then remove --dry-run",
		rate, humanize.Count(messages, "message"), maxReplayDuration.Minutes(), math.Ceil(float64(messages)/maxReplayDuration.Seconds()*100)/100,
		replayCommandPrefix.ReplaceAllString(p.Queue.ReplayCommand, "${0}"+flags))
}

// replayCommandPrefix matches a command line up to "failed replay" or "parking replay". It skips
// quoted text, because a ladder's name can contain the same words.
var replayCommandPrefix = regexp.MustCompile(`^(?:'[^']*'|\\'|[^'\\])*? (?:failed|parking) replay`)

// A fingerprint is a fixed-size digest of a set of messages. The confirmation form sends it back,
// so that the POST can detect that the messages have changed since they were counted.
type fingerprint struct {
	newest  int64 // time of the newest message, in Unix milliseconds
	count   int
	hashSum uint64
}

func fingerprintOf(keys []overview.MessageKey) fingerprint {
	f := fingerprint{newest: math.MinInt64, count: len(keys)}
	for _, k := range keys {
		f.newest = max(f.newest, k.UnixMilli)
		f.hashSum += k.Hash
	}
	return f
}

func (f fingerprint) String() string { return fmt.Sprintf("%d.%d.%x", f.newest, f.count, f.hashSum) }

func parseFingerprint(text string) (f fingerprint, ok bool) {
	_, err := fmt.Sscanf(text, "%d.%d.%x", &f.newest, &f.count, &f.hashSum)
	return f, err == nil
}
