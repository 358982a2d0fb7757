package ops

import (
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/ops/internal/journalindex"
)

// A Query selects notes of a [Journal]. Its zero value selects all.
type Query struct {
	// Queue is a consumer's queue, or its failed queue if that has the default name.
	Queue string
	// MessageIDs selects the messages with one of these identifiers.
	MessageIDs []string
	// Filters must all match a note. They check its Time, and search its Queue, Destination,
	// MessageID, Reason and By. Notes have no bodies or headers. In an [Action] they search all
	// texts.
	Filters []Filter
}

func (j *Journal) filterEntries(q Query, entries iter.Seq[*journalindex.Entry]) iter.Seq[*journalindex.Entry] {
	ids := map[string]bool{}
	for _, id := range q.MessageIDs {
		ids[journal.Text(id)] = true
	}
	searches := slices.ContainsFunc(q.Filters, func(f Filter) bool { return f.Text != "" || f.Except != "" })
	return func(yield func(*journalindex.Entry) bool) {
		for e := range entries {
			at := time.UnixMilli(e.Time)
			if len(ids) > 0 && !ids[string(e.ID)] || at.Before(j.since) || !q.matchesQueue(e.Queue) || !q.matchesTime(at) {
				continue
			}
			if (!searches || q.matchesFilters(at, e.Reason(), e.Queue, e.Destination, string(e.ID), e.By)) && !yield(e) {
				return
			}
		}
	}
}

func (q Query) matchesAction(a Action) bool {
	named := slices.ContainsFunc(q.MessageIDs, func(id string) bool { return mentionsID(a.Filter, id) })
	return (named || len(q.MessageIDs) == 0) && (q.matchesQueue(a.Queue) || a.Queue == ladder.FailedQueue(q.Queue)) &&
		q.matchesFilters(a.Time, a.Note, string(a.Kind), a.Queue, a.By, a.Filter, a.Error, a.Program)
}

// mentionsID reports whether text contains id, either quoted or as a whole word.
func mentionsID(text, id string) bool {
	words := strings.FieldsFunc(text, func(r rune) bool { return r == ' ' || r == ',' })
	return strings.Contains(text, strconv.Quote(id)) || slices.Contains(words, id)
}

func (q Query) matchesQueue(queue string) bool {
	return q.Queue == "" || q.Queue == queue || isFailedQueue(q.Queue) && q.Queue == ladder.FailedQueue(queue)
}

func (q Query) matchesTime(t time.Time) bool {
	return !slices.ContainsFunc(q.Filters, func(f Filter) bool { return !f.matchesTime(t) })
}

func (q Query) matchesFilters(t time.Time, reason string, fields ...string) bool {
	for _, f := range q.Filters {
		if found, _ := f.matchesText("", "", nil, nil, reason, fields...); !found || !f.matchesTime(t) {
			return false
		}
	}
	return true
}
