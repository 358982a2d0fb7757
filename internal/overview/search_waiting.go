package overview

import (
	"slices"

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
	isUncounted := func(level ops.Level) bool { return level.Exists && level.Ready == nil }
	isCounted := isHeldKnown && !slices.ContainsFunc(report.Levels, isUncounted)
	if isCounted && report.Waiting == 0 {
		return place
	}
	place.Gap = "delayed messages: the ladder has " + describeCount(report.Waiting, isCounted) + ", including any retries and deferred messages."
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
	isCounted := true
	for _, q := range report.Queues {
		n := optional.OrZero(q.Ready) + optional.OrZero(q.Unacknowledged) + q.Delayed
		isUncounted := q.Ready == nil && !q.Paused // a deleted queue can still be listed as paused
		if n > 0 || isUncounted {
			place.Waiting += n
			queues = append(queues, q.Queue)
		}
		isCounted = isCounted && !isUncounted
	}
	if len(queues) > 0 {
		place.Gap = "consumers' queues: " + describeCount(place.Waiting, isCounted) + " in " + listNames(queues) +
			" had not been handled some seconds ago."
		place.Commands = s.statusCommand()
	}
	return place
}

func describeCount(messages int64, isCounted bool) string {
	count := humanize.Count(int(messages), "message")
	switch {
	case isCounted:
		return count
	case messages > 0:
		return "at least " + count
	}
	return "an unknown number of messages"
}
