package overview

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// searchJournal searches the waiting retries, the history and the held keys.
func (s Search) searchJournal(ctx context.Context) (answer Answer) {
	j, err := s.ReadJournal(ctx)
	if err == nil && j == nil {
		answer.NotSearched = []string{"The ladder has no journal, so waiting retries, history and held keys are unknown. A journal has no bodies."}
		return answer
	}
	answer.NotSearched = []string{"The journal has no bodies or headers, so it knows a message only by its ID, timer key, customer key, error, queue and destination."}
	if err != nil {
		answer.Places = journalGap(ctx, err)
		return answer
	}
	answer.Places = s.findPermitted(j)
	if j.Skipped > 0 {
		answer.Places = slices.DeleteFunc(answer.Places, func(p Place) bool { return p.Matches == 0 && p.isWhole() })
		gap := "the journal: this version does not understand " + humanize.Count(j.Skipped, "note")
		answer.Places = append(answer.Places, Place{Kind: WholeJournal, Gap: gap})
	}
	if !j.From.IsZero() {
		answer.NotSearched = append(answer.NotSearched, "The journal's oldest note is from "+fromNow(j.From)+". It has deleted the earlier ones.")
	}
	if j.Dropped > 0 {
		answer.NotSearched = append(answer.NotSearched, "The journal lacks "+humanize.Count(j.Dropped, "note")+" that programs have dropped.")
	}
	return answer
}

func journalGap(ctx context.Context, err error) []Place {
	return []Place{{Kind: WholeJournal, Gap: "the journal: " + describeError(err), OutOfTime: ctx.Err() != nil}}
}

// findPermitted returns the places that the user may see, and gaps for the others.
func (s Search) findPermitted(j *ops.Journal) []Place {
	var queues []string
	if s.Permit != nil {
		queues = NotedQueues(j, ops.Query{})
	}
	retries := s.accessTo(WaitingRetries, queues)
	heldKeys := s.accessTo(HeldKeys, queues)
	history := s.accessTo(History, queues)
	query := ops.Query{Filters: []ops.Filter{{Text: s.Text}}}
	return slices.Concat(
		retries.withGap(s.findRetries(j, query, retries)),
		heldKeys.withGap(s.findHeldKeys(j, query, heldKeys)),
		history.withGap(s.findHistory(j, query, history)),
	)
}

func (s Search) findRetries(j *ops.Journal, query ops.Query, a *access) (places []Place) {
	counts := map[string]int{}
	soonest := map[string]ops.Note{}
	for n := range j.Retries(query) {
		if !a.allows(n.Queue) {
			continue
		}
		if counts[n.Queue] == 0 {
			soonest[n.Queue] = n
		}
		counts[n.Queue]++
	}
	for _, queue := range slices.Sorted(maps.Keys(counts)) {
		n := soonest[queue]
		reason := humanize.Shorten(n.Reason, maxLabelBytes)
		places = append(places, Place{
			Kind:     WaitingRetries,
			Name:     queue,
			Matches:  counts[queue],
			Summary:  fmt.Sprintf("%s waiting for a retry in %s, due %s: %s", humanize.Number(counts[queue]), queue, fromNow(n.Next), reason),
			Commands: s.searchCommand("retries list", queue),
		})
	}
	if len(places) == 0 {
		return []Place{{Kind: WaitingRetries}}
	}
	return places
}

func (s Search) findHeldKeys(j *ops.Journal, query ops.Query, a *access) []Place {
	keys, unrecorded := j.HeldKeys(query)
	keys = slices.DeleteFunc(keys, func(k ops.HeldKey) bool { return !a.allows(k.Queue) })
	maps.DeleteFunc(unrecorded, func(queue string, _ int) bool { return !a.allows(queue) })
	place := Place{Kind: HeldKeys, Matches: len(keys)}
	if len(unrecorded) > 0 {
		queues := strings.Join(slices.Sorted(maps.Keys(unrecorded)), ", ")
		place.Gap = "held keys: the consumers of " + queues + " hold back more keys than they record"
	}
	if len(keys) == 0 {
		return []Place{place}
	}
	var named []string
	for _, k := range keys[:min(len(keys), MaxNamedKeys)] {
		named = append(named, QuoteKey(k.Key)+" in "+k.Queue)
	}
	place.Summary = humanize.Count(len(keys), "held key") + ": " + ListKeys(named, len(keys))
	place.Name = a.nameIfLimited(keys[0].Queue)
	place.Commands = s.searchCommand("retries holds", "")
	return []Place{place}
}

func (s Search) findHistory(j *ops.Journal, query ops.Query, a *access) []Place {
	place := Place{Kind: History}
	var last ops.Note
	for n := range j.History(query) {
		if !a.allows(n.Queue) {
			continue
		}
		place.Matches++
		last = n
	}
	if place.Matches > 0 {
		message := cmp.Or(humanize.Shorten(last.MessageID, maxLabelBytes), "a message")
		place.Summary = fmt.Sprintf("%s in the history, the last from %s: %s %s in %s",
			humanize.Count(place.Matches, "note"), fromNow(last.Time), message, last.Kind, last.Queue)
		place.Name = a.nameIfLimited(last.Queue)
		place.Commands = s.searchCommand("history", "")
	}
	return []Place{place}
}

func fromNow(t time.Time) string { return commandline.FromNow(time.Until(t)) }
