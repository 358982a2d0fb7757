package ladderui

import (
	"math/bits"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A waitingSummary is the table of the ladder's levels.
type waitingSummary struct {
	overview.Waiting
	Levels  []levelBar  // the delay queues that may have messages, longest wait first
	Holding *holdingBar // nil if the ladder has no holding queues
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

func newWaitingSummary(report *ops.Report) waitingSummary {
	w := waitingSummary{Waiting: overview.NewWaiting(report)}
	for _, l := range slices.Backward(report.Levels) {
		shown := levelBar{Wait: l.Wait, AllDueWithin: 2*l.Wait - report.Levels[0].Wait, Ready: humanize.Optional(nil)}
		if l.Ready != nil {
			shown.Ready = humanize.Number(*l.Ready + l.Unacknowledged + l.Stuck)
			shown.Width = barWidth(*l.Ready)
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

func barWidth(messages int64) int { return min(100, 5*bits.Len64(uint64(messages))) }
