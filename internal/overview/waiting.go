package overview

import (
	"cmp"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// Waiting counts the messages in the ladder's own queues.
type Waiting struct {
	Messages, StuckMessages int64
	IsLowerBound            bool          // some queues were not counted
	AllDueBy                time.Time     // all messages are due by this time; zero if unknown
	HeldDueWithin           time.Duration // the same as a duration, for the holding queues alone
	Siblings                []ops.Sibling
	StuckWarning            string // describes due messages that are not being delivered, or ""
}

// NewWaiting sums up the levels, holding queues and entry queues of a report.
func NewWaiting(report *ops.Report) Waiting {
	longest, dated := timeUntilLastHeldDue(report)
	w := Waiting{
		Messages:      report.Waiting,
		StuckMessages: report.Stuck,
		HeldDueWithin: longest,
		Siblings:      report.Siblings,
		StuckWarning:  stuckWarning(report),
	}
	for _, l := range report.Levels {
		if optional.OrZero(l.Ready) > 0 {
			longest = max(longest, 2*l.Wait-report.Levels[0].Wait)
		}
	}
	nothingStuck := report.Stuck == 0 && w.StuckWarning == ""
	if _, counted := report.Held(); !counted || len(report.Uncounted) > 0 {
		w.IsLowerBound = true
	} else if nothingStuck && dated && longest > 0 {
		w.AllDueBy = report.Taken.Add(longest)
	}
	return w
}

// StoppedNotes describes the stopped messages of l and its siblings, which do not count as waiting.
func StoppedNotes(l *ladder.Ladder, report *ops.Report) []string {
	return inside.Of(new(ops.Operator)).StoppedNotes(l, report)
}

func stuckWarning(report *ops.Report) string {
	var b strings.Builder
	const blockedThreshold = 32 // a queue stops dead-lettering while this many dead letters are unconfirmed
	var due, stuck int64
	for _, l := range report.Levels {
		stuck += l.Stuck
		if l.Stuck == 0 && l.MinDeadLettering >= blockedThreshold { // a shorter backlog is in report.Unseen
			due += optional.OrZero(l.DeadLettering)
		}
	}
	for _, q := range report.Holding {
		stuck += q.Stuck
	}
	if n := int64(len(report.Uncounted)); n > 0 {
		b.WriteString("Queues whose messages could not be counted: " + humanize.Optional(&n) + ". ")
		b.WriteString("If the broker is only slow or far away, raise --timeout, or DialTimeout in a program. ")
	}
	if stuck > 0 {
		b.WriteString("Due messages do not leave their levels: " + humanize.Optional(&stuck) + " stuck. ")
	}
	if due > 0 {
		b.WriteString(humanize.Optional(&due) + " messages are held up in levels that have had a backlog for half a minute. The broker may be busy, or a queue that is bound directly may refuse them. ")
	}
	for _, e := range report.Entries {
		if !e.Stuck {
			continue
		}
		target := "Queue " + cmp.Or(e.Target, e.Queue)
		if e.Exchange != "" {
			target = "Exchange " + e.Exchange
		}
		b.WriteString(target + " does not take its messages: " + humanize.Optional(&e.Messages) + " waiting in front of it")
		if e.Since != nil {
			b.WriteString(" since " + e.Since.UTC().Format(time.DateTime) + " UTC or earlier")
		}
		b.WriteString(". ")
	}
	return strings.TrimSpace(b.String())
}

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
