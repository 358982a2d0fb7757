package ladderui

import (
	"math/bits"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A waitingSummary is the table of the ladder's levels, with notes about stopped messages.
type waitingSummary struct {
	overview.Waiting
	Levels  []levelBar  // the delay queues that may have messages, longest wait first
	Holding *holdingBar // nil if the ladder has no holding queues

	StoppedNotes []string
	StopCommand  string
}

// A holdingBar is the table row for all holding queues together. In a holding queue (RabbitMQ 4.4),
// a message waits for its whole delay.
type holdingBar struct {
	Messages     string
	AllDueWithin time.Duration // 0 if unknown
	Width        int
}

type levelBar struct {
	Wait, AllDueWithin time.Duration // AllDueWithin is this delay queue's Wait plus the waits of all shorter ones
	Ready              string
	// Width is the width of the level's bar, from 0 to 100, on a logarithmic scale.
	Width int
}

func (h *handler) summarizeWaiting(report *ops.Report) waitingSummary {
	w := newWaitingSummary(report)
	w.StoppedNotes = describeStopped(h.Operator.Ladder(), report)
	w.StopCommand = h.stopCommand()
	return w
}

func newWaitingSummary(report *ops.Report) waitingSummary {
	w := waitingSummary{Waiting: overview.NewWaiting(report)}
	for _, level := range slices.Backward(report.Levels) {
		shown := levelBar{Wait: level.Wait, AllDueWithin: 2*level.Wait - report.Levels[0].Wait, Ready: humanize.Optional(nil)}
		if level.Ready != nil {
			shown.Ready = humanize.Number(*level.Ready + level.Unacknowledged + level.Stuck)
			shown.Width = barWidth(*level.Ready)
		}
		if shown.Ready != "0" {
			w.Levels = append(w.Levels, shown)
		}
	}
	held, counted := report.Held()
	if len(report.Holding) > 0 {
		w.Holding = &holdingBar{Messages: humanize.Optional(nil), AllDueWithin: w.HeldDueWithin, Width: barWidth(held)}
		if counted {
			w.Holding.Messages = humanize.Optional(&held)
		}
	}
	return w
}

// describeStopped says how many messages are stopped, and which command shows them. Unlike the
// overview's notes, it also reports that there are none, or that their number is unknown.
func describeStopped(l *ladder.Ladder, report *ops.Report) []string {
	notes := overview.StoppedNotes(l, report)
	switch {
	case l.StoppedQueue() == "": // the format of another library
		return notes
	case report.Stopped == nil:
		const unknown = "Stopped messages could not be counted, because that needs RabbitMQ's management API. " +
			"If there are any, `ladder stopped list` shows them."
		return append(notes, commandline.Complete(unknown, l))
	case len(notes) == 0:
		return []string{"No message is stopped."}
	}
	return notes
}

func barWidth(messages int64) int { return min(100, 5*bits.Len64(uint64(messages))) }
