package ladderui

import (
	"cmp"
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// waiting has the numbers of the messages that are not due yet.
type waiting struct {
	Messages, StuckMessages int64
	AtLeast                 bool      // some queues were not counted
	Until                   time.Time // when the last one is due at the latest, or zero if that is unknown
	Siblings                []ops.Sibling
	Stuck                   string   // names the queues that do not take their messages
	Levels                  []level  // those that may have messages, longest wait first
	Holding                 *holding // nil without holding queues
}

// holding is the row for all holding queues together.
type holding struct {
	Messages string
	Within   time.Duration // until the last one is due, or 0 if unknown
	Width    int
}

type level struct {
	Wait, Total time.Duration // Total includes the levels below
	Ready       string
	// Width is the width of the level's bar, from 0 to 100, on a logarithmic scale.
	Width int
}

func newWaiting(report *ops.Report) waiting {
	w := waiting{Messages: report.Waiting, StuckMessages: report.Stuck, Siblings: report.Siblings, Stuck: stuckQueues(report)}
	var longest time.Duration // until the last message is due
	for _, l := range slices.Backward(report.Levels) {
		shown := level{Wait: l.Wait, Total: 2*l.Wait - report.Levels[0].Wait, Ready: numberOr(plus(l.Ready, l.Unacknowledged+l.Stuck))}
		if l.Ready != nil {
			shown.Width = barWidth(*l.Ready)
			if *l.Ready > 0 {
				longest = max(longest, shown.Total)
			}
		}
		if shown.Ready != "0" {
			w.Levels = append(w.Levels, shown)
		}
	}
	held, counted := report.Held()
	within, dated := heldFor(report)
	if longest = max(longest, within); !counted || len(report.Uncounted) > 0 {
		w.AtLeast = true
	} else if report.Stuck == 0 && w.Stuck == "" && dated && longest > 0 {
		w.Until = report.Taken.Add(longest)
	}
	if len(report.Holding) > 0 {
		w.Holding = &holding{Messages: numberOr(nil), Within: within, Width: barWidth(held)}
		if counted {
			w.Holding.Messages = numberOr(&held)
		}
	}
	return w
}

func stuckQueues(report *ops.Report) string {
	var b strings.Builder
	const blocking = 32 // dead letters
	var due, stuck int64
	count := func(dead *int64, staying int64) {
		stuck += staying
		if staying == 0 && dead != nil && *dead >= blocking {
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
		b.WriteString("Queues that do not answer: " + numberOr(&n) + ". Their messages are not counted. ")
	}
	if stuck > 0 {
		b.WriteString("Due messages do not leave their levels: " + numberOr(&stuck) + " stuck. ")
	}
	if due > 0 {
		b.WriteString(numberOr(&due) + " messages are held up: the broker is busy, or a queue that is not isolated refuses them. ")
	}
	for _, e := range report.Entries {
		if !e.Stuck {
			continue
		}
		b.WriteString("Queue " + cmp.Or(e.Target, e.Queue) + " does not take its messages: " + numberOr(&e.Messages) + " waiting in front of it")
		if e.Since != nil {
			b.WriteString(" since " + utc(*e.Since) + " UTC or earlier")
		}
		b.WriteString(". ")
	}
	if b.Len() == 0 {
		return ""
	}
	return b.String() + "See Findings for what to do."
}

// plus adds to a number unless that is unknown.
func plus(n *int64, more int64) *int64 {
	if n == nil {
		return nil
	}
	return new(*n + more)
}

func barWidth(messages int64) int { return min(100, 5*bits.Len64(uint64(messages))) }

// heldFor returns the time until the last message in the holding queues is due, in whole seconds.
func heldFor(report *ops.Report) (longest time.Duration, known bool) {
	for _, q := range report.Holding {
		if q.LastDue != nil {
			longest = max(longest, (q.LastDue.Sub(report.Taken) + time.Second - 1).Truncate(time.Second))
		} else if q.Messages == nil || *q.Messages > 0 {
			return 0, false
		}
	}
	return longest, true
}
