package overview

import (
	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// This file describes the waiting messages, which a search never reads.

const neverSearched = "Delayed messages and consumers' queues are never searched, because that would delay or reorder their messages."

// waitingGaps returns a gap for the messages in the ladder, and one for those in consumers' queues.
func (s Search) waitingGaps(report *ops.Report) (gaps []Place) {
	for _, place := range []Place{s.delayedGap(report), s.backlogGap(report)} {
		if !place.isWhole() {
			gaps = append(gaps, place)
		}
	}
	return gaps
}

func (s Search) delayedGap(report *ops.Report) Place {
	place := Place{Kind: DelayedMessages, Waiting: report.Waiting}
	held, isHeldKnown := report.Held()
	isCounted := isHeldKnown && len(report.Uncounted) == 0
	if isCounted && report.Waiting == 0 {
		return place
	}
	count := humanize.Count(int(report.Waiting), "message")
	switch {
	case isCounted:
	case report.Waiting > 0:
		count = "at least " + count
	default:
		count = "an unknown number of messages"
	}
	place.Gap = "delayed messages: the ladder has " + count + ", including any retries and deferred messages."
	if held > 0 {
		place.Gap += " Nothing can read the " + humanize.Number(int(held)) + " in holding queues before they are due."
	}
	canScan := s.Operator.Ladder().Config().Format == ladder.FormatLadder
	if !canScan || held == report.Waiting {
		place.Commands = s.statusCommand()
		return place
	}
	place.Gap += " A scan searches the levels, but publishes all their messages anew."
	place.Commands = s.searchCommand("delayed scan", "")
	return place
}

func (s Search) backlogGap(report *ops.Report) Place {
	place := Place{Kind: ConsumerQueues}
	var queues []string
	for _, q := range report.Queues {
		if n := optional.OrZero(q.Ready) + optional.OrZero(q.Unacknowledged) + q.Delayed; n > 0 {
			place.Waiting += n
			queues = append(queues, q.Queue)
		}
	}
	if place.Waiting > 0 {
		place.Gap = "consumers' queues: " + humanize.Count(int(place.Waiting), "message") + " in " + listNames(queues) +
			" had not been handled some seconds ago."
		place.Commands = s.statusCommand()
	}
	return place
}
