package ladderui

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/ops"
)

// This file writes to the journal, a RabbitMQ stream that serves as the audit log. The journal
// records who has changed what.

// The journal's names for actions on timers and schedules. Package ops defines the other actions.
const (
	actionAddTimers      ops.ActionKind = "schedule timers"
	actionCancelTimers   ops.ActionKind = "cancel timers"
	actionMoveTimers     ops.ActionKind = "move timers"
	actionResendTimers   ops.ActionKind = "resend timers"
	actionRunSchedule    ops.ActionKind = "run schedule"
	actionPauseSchedule  ops.ActionKind = "pause schedule"
	actionResumeSchedule ops.ActionKind = "resume schedule"
	actionEndSchedule    ops.ActionKind = "end schedule"
)

// auditedOperator returns an Operator that records its changes in the journal under the name of the
// request's user. filter describes what the user has selected.
func (h *handler) auditedOperator(r *request, filter string) *ops.Operator {
	return h.Operator.With(h.newIntent(r, filter, r.describeClient()))
}

func (h *handler) newIntent(r *request, filter, note string) ops.Intent {
	intent := ops.Intent{Filter: filter, Note: note, Unnoted: func(err error) { r.journalErr.CompareAndSwap(nil, &err) }}
	if h.User != nil {
		intent.By = h.User(r.Request)
	}
	return intent
}

const maxNoteRunes = 500

func checkNote(note string) error {
	if n := utf8.RuneCountInString(note); n > maxNoteRunes {
		return fmt.Errorf("the note has %s: must have at most %d", humanize.Count(n, "character"), maxNoteRunes)
	}
	return nil
}

func (r *request) describeClient() string { return "with ladderui from " + r.RemoteAddr }

// writeJournalError warns the user, at most once, if the change could not be recorded in the
// journal.
func (r *request) writeJournalError() {
	if err := r.journalErr.Swap(nil); err != nil {
		r.write("unnoted", *err)
	}
}

// describeMessage describes the message that k identifies, for the audit log. It scans the queue to
// find the message's ID, because a MessageKey has only a hash of the ID. Without a journal it
// returns "".
func (h *handler) describeMessage(r *request, q queue, k overview.MessageKey) string {
	ctx, end := r.detachedContext()
	defer end()
	checkCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if exists, _ := h.Operator.HasJournal(checkCtx); !exists { // a broker error will surface in the replay or drop that follows
		return ""
	}
	m, err := h.findMessage(ctx, r, q, k)
	if err != nil { // a read error will surface in the replay or drop that follows
		return describeIDs(nil)
	}
	return describeIDs([]string{m.Name()})
}

// describe returns the selection in words. If a group of messages is selected, label is its name.
func (s selection) describe(q queue, label string) string {
	words := []string{"all messages"}
	if key := s.filter.Key; key != nil {
		words[0] += " " + phrase.WithKey(*key)
	}
	add := func(given bool, label, text string) {
		if given {
			words = append(words, label+" "+text)
		}
	}
	at := func(t time.Time) string { return t.Format(commandline.WithOffset) }
	add(s.Group != "" && q.ParkingLadder == nil, "reason", `"`+humanize.Shorten(label, 300)+`"`) // the journal cuts long filters
	add(s.Group != "" && q.ParkingLadder != nil, "destination", label)
	add(s.Text != "", "containing", `"`+s.Text+`"`)
	add(s.Except != "", "not containing", `"`+s.Except+`"`)
	add(s.Since != "", "from", at(s.filter.Since))
	add(s.Until != "", "until", at(s.filter.Until))
	add(s.Expired != "", "whose deadline had passed by", at(s.expiredBy))
	return strings.Join(words, ", ")
}

// describeIDs lists message IDs. They are not escaped, so that a search of the journal finds them.
func describeIDs(ids []string) string {
	if len(ids) == 0 {
		return "selected messages that were not found"
	}
	return humanize.Count(len(ids), "message") + ": " + strings.Join(ids, ", ")
}

func describeDestination(destination string) string {
	if exchange, _ := timerroute.Split(destination); exchange != "" {
		return timerroute.Describe(destination)
	}
	return "destination " + destination
}

func describeKeys(destination string, keys ...string) string {
	if len(keys) == 0 {
		return describeDestination(destination)
	}
	return describeDestination(destination) + ", key " + strings.Join(keys, ", key ")
}

func describePrefix(destination, prefix string) string {
	return describeDestination(destination) + ", prefix " + prefix
}
