package ladderui

import (
	"cmp"
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A waitingSummary counts the delayed messages in the ladder.
type waitingSummary struct {
	Messages, StuckMessages int64
	IsLowerBound            bool      // some queues were not counted
	AllDueBy                time.Time // all messages are due by this time; zero if unknown
	Siblings                []ops.Sibling
	StuckWarning            string      // describes due messages that are not being delivered, or ""
	Levels                  []levelBar  // the delay queues that may have messages, longest wait first
	Holding                 *holdingBar // nil if the ladder has no holding queues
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
	w := waitingSummary{Messages: report.Waiting, StuckMessages: report.Stuck, Siblings: report.Siblings, StuckWarning: stuckWarning(report)}
	var longest time.Duration // the time until the last message is due
	for _, l := range slices.Backward(report.Levels) {
		shown := levelBar{Wait: l.Wait, AllDueWithin: 2*l.Wait - report.Levels[0].Wait, Ready: formatOptional(addIfKnown(l.Ready, l.Unacknowledged+l.Stuck))}
		if l.Ready != nil {
			shown.Width = barWidth(*l.Ready)
			if *l.Ready > 0 {
				longest = max(longest, shown.AllDueWithin)
			}
		}
		if shown.Ready != "0" {
			w.Levels = append(w.Levels, shown)
		}
	}
	held, counted := report.Held()
	within, dated := timeUntilLastHeldDue(report)
	if longest = max(longest, within); !counted || len(report.Uncounted) > 0 {
		w.IsLowerBound = true
	} else if report.Stuck == 0 && w.StuckWarning == "" && dated && longest > 0 {
		w.AllDueBy = report.Taken.Add(longest)
	}
	if len(report.Holding) > 0 {
		w.Holding = &holdingBar{Messages: formatOptional(nil), AllDueWithin: within, Width: barWidth(held)}
		if counted {
			w.Holding.Messages = formatOptional(&held)
		}
	}
	return w
}

func stuckWarning(report *ops.Report) string {
	var b strings.Builder
	const blockedThreshold = 32 // a queue stops dead-lettering while this many dead letters are unconfirmed
	var due, stuck int64
	count := func(dead *int64, staying int64) {
		stuck += staying
		if staying == 0 && dead != nil && *dead >= blockedThreshold {
			due += *dead
		}
	}
	for _, l := range report.Levels {
		count(l.DeadLettering, l.Stuck)
	}
	for _, q := range report.Holding {
		count(q.DeadLettering, q.Stuck)
	}
	if n := int64(len(report.Uncounted)); n > 0 {
		b.WriteString("Queues that do not answer: " + formatOptional(&n) + ". Their messages are not counted. ")
	}
	if stuck > 0 {
		b.WriteString("Due messages do not leave their levels: " + formatOptional(&stuck) + " stuck. ")
	}
	if due > 0 {
		b.WriteString(formatOptional(&due) + " messages are held up: the broker is busy, or a queue that is not isolated refuses them. ")
	}
	for _, e := range report.Entries {
		if !e.Stuck {
			continue
		}
		target := "Queue " + cmp.Or(e.Target, e.Queue)
		if e.Exchange != "" {
			target = "Exchange " + e.Exchange
		}
		b.WriteString(target + " does not take its messages: " + formatOptional(&e.Messages) + " waiting in front of it")
		if e.Since != nil {
			b.WriteString(" since " + formatUTC(*e.Since) + " UTC or earlier")
		}
		b.WriteString(". ")
	}
	if b.Len() == 0 {
		return ""
	}
	return b.String() + "See Findings for what to do."
}

func addIfKnown(n *int64, more int64) *int64 {
	if n == nil {
		return nil
	}
	return new(*n + more)
}

func barWidth(messages int64) int { return min(100, 5*bits.Len64(uint64(messages))) }

// timeUntilLastHeldDue returns the time until the last message in the holding queues is due,
// rounded up to seconds.
func timeUntilLastHeldDue(report *ops.Report) (longest time.Duration, known bool) {
	for _, q := range report.Holding {
		if q.LastDue != nil {
			longest = max(longest, (q.LastDue.Sub(report.Taken) + time.Second - 1).Truncate(time.Second))
		} else if q.Messages == nil || *q.Messages > 0 {
			return 0, false
		}
	}
	return longest, true
}
