package ladderui

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// This file tells the journal who has changed what.

// The kinds of the actions on timers and schedules. Package ops has the others.
const (
	addTimers      ops.ActionKind = "schedule timers"
	cancelTimers   ops.ActionKind = "cancel timers"
	moveTimers     ops.ActionKind = "move timers"
	resendTimers   ops.ActionKind = "resend timers"
	runSchedule    ops.ActionKind = "run schedule"
	pauseSchedule  ops.ActionKind = "pause schedule"
	resumeSchedule ops.ActionKind = "resume schedule"
	endSchedule    ops.ActionKind = "end schedule"
)

// acting returns the operator for the change that a request makes. filter says in words what the
// user has chosen.
func (h *handler) acting(r *request, filter string) *ops.Operator {
	return h.Operator.With(h.intent(r, filter, r.origin()))
}

func (h *handler) intent(r *request, filter, note string) ops.Intent {
	intent := ops.Intent{Filter: filter, Note: note, Unnoted: func(err error) { r.unnoted.CompareAndSwap(nil, &err) }}
	if h.User != nil {
		intent.By = h.User(r.Request)
	}
	return intent
}

const maxNote = 500 // characters

func checkNote(note string) error {
	if n := utf8.RuneCountInString(note); n > maxNote {
		return fmt.Errorf("the note has %s: must have at most %d", count(n, "character"), maxNote)
	}
	return nil
}

func (r *request) origin() string { return "with ladderui from " + r.RemoteAddr }

// reportUnnoted says once that the journal lacks the change, if it does.
func (r *request) reportUnnoted() {
	if err := r.unnoted.Swap(nil); err != nil {
		r.write("unnoted", *err)
	}
}

// describe names the message with a key. A form has only a hash of its ID, so describe reads the
// queue up to the message, unless there is no journal.
func (h *handler) describe(r *request, q queue, k key) string {
	ctx, end := r.lasting()
	defer end()
	looking, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if exists, _ := h.Operator.HasJournal(looking); !exists { // the action reports an error
		return ""
	}
	m, err := h.find(ctx, r, q, k)
	if err != nil { // the action reports a queue that cannot be read
		return named(nil)
	}
	return named([]string{m.Name()})
}

// inWords describes a selection. why is the text of its group.
func (s selection) inWords(q queue, why string) string {
	words := []string{"all messages"}
	add := func(given bool, label, text string) {
		if given {
			words = append(words, label+" "+text)
		}
	}
	at := func(t time.Time) string { return t.Format(commandline.WithOffset) }
	add(s.Group != "" && q.Parks == nil, "reason", `"`+why+`"`)
	add(s.Group != "" && q.Parks != nil, "destination", why)
	add(s.Text != "", "containing", `"`+s.Text+`"`)
	add(s.Except != "", "not containing", `"`+s.Except+`"`)
	add(s.Since != "", "from", at(s.filter.Since))
	add(s.Until != "", "until", at(s.filter.Until))
	return strings.Join(words, ", ")
}

// named describes messages by their IDs. It does not escape them, so that a search finds them.
func named(ids []string) string {
	if len(ids) == 0 {
		return "selected messages that were not found"
	}
	return count(len(ids), "message") + ": " + strings.Join(ids, ", ")
}

// withKeys describes timers or a schedule.
func withKeys(destination string, keys ...string) string {
	if len(keys) == 0 {
		return "destination " + destination
	}
	return "destination " + destination + ", key " + strings.Join(keys, ", key ")
}

func withPrefix(destination, prefix string) string {
	return "destination " + destination + ", prefix " + prefix
}
