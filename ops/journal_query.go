package ops

import (
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/ops/internal/journalindex"
)

// A Query selects notes of a [Journal]. Its zero value selects all.
type Query struct {
	// Queue selects the notes of one consumer's queue. "mailer.failed" means the same as "mailer".
	Queue string
	// MessageIDs selects the messages with one of these identifiers.
	MessageIDs []string
	// Filters must all match a note. They check the note's Time, and search its Queue, Destination,
	// MessageID, Key, TimerKey, Reason and By. For an [Action], a [Hold] or a [HeldKey], they search
	// all text fields. Notes do not contain message bodies or headers. Filter.Key matches no Hold,
	// and matches an Action whose Filter names the customer key, as in: all messages with the key
	// "globex". Filter.Expired is ignored, because the journal records no deadlines.
	Filters []Filter
}

func (j *Journal) filterEntries(q Query, entries iter.Seq[*journalindex.Entry]) iter.Seq[*journalindex.Entry] {
	ids := map[string]bool{}
	for _, id := range q.MessageIDs {
		ids[journal.Truncate(id)] = true
	}
	searches := slices.ContainsFunc(q.Filters, func(f Filter) bool { return f.Text != "" || f.Except != "" })
	return func(yield func(*journalindex.Entry) bool) {
		for e := range entries {
			at := time.UnixMilli(e.Time)
			matchesID := len(ids) == 0 || ids[string(e.ID)]
			if !matchesID || at.Before(j.since) {
				continue
			}
			if !q.matchesQueue(e.Queue) || !q.matchesTime(at) || !q.matchesKey(e.Key, e.HasKey) {
				continue
			}
			if searches && !q.matchesFilters(at, e.Reason(), e.Queue, e.Destination, string(e.ID), e.By, e.Key, string(e.TimerKey)) {
				continue
			}
			if !yield(e) {
				return
			}
		}
	}
}

func (q Query) matchesAction(a Action) bool {
	named := slices.ContainsFunc(q.MessageIDs, func(id string) bool { return mentionsID(a.Filter, id) })
	lacksKey := slices.ContainsFunc(q.Filters, func(f Filter) bool {
		return f.Key != nil && !phrase.NamesKey(a.Filter, *f.Key)
	})
	lacksID := len(q.MessageIDs) > 0 && !named
	if lacksID || lacksKey {
		return false
	}
	onQueue := q.matchesQueue(a.Queue) || a.Queue == ladder.FailedQueue(q.Queue)
	return onQueue && q.matchesFilters(a.Time, a.Note, string(a.Kind), a.Queue, a.By, a.Filter, a.Error, a.Program)
}

func mentionsID(text, id string) bool {
	words := strings.FieldsFunc(text, func(r rune) bool { return r == ' ' || r == ',' })
	return strings.Contains(text, strconv.Quote(id)) || slices.Contains(words, id)
}

func (q Query) matchesQueue(queue string) bool {
	if q.Queue == "" || q.Queue == queue {
		return true
	}
	return isFailedQueue(q.Queue) && q.Queue == ladder.FailedQueue(queue)
}

func (q Query) matchesTime(t time.Time) bool {
	return !slices.ContainsFunc(q.Filters, func(f Filter) bool { return !f.matchesTime(t) })
}

func (q Query) matchesKey(key string, hasKey bool) bool {
	return !slices.ContainsFunc(q.Filters, func(f Filter) bool { return !f.matchesKey(key, hasKey) })
}

func (q Query) matchesFilters(t time.Time, reason string, fields ...string) bool {
	for _, f := range q.Filters {
		if found, _ := f.matchesText(nil, "", "", nil, nil, reason, fields...); !found || !f.matchesTime(t) {
			return false
		}
	}
	return true
}
