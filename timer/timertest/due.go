package timertest

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// filterByName returns the rows whose destinations and keys a filter selects.
func filterByName(x *index, f timer.Filter) (rows []*row) {
	all := x.from(new(row))
	if f.Destination != "" {
		all = withPrefix(x, f.Destination, f.Prefix, "")
	}
	for r := range all {
		if strings.HasPrefix(r.key, f.Prefix) && containsFold(r.key, f.Contains) {
			rows = append(rows, r)
		}
	}
	return rows
}

func (r *row) dueBefore(until time.Time) bool { return until.IsZero() || r.due.Before(until) }

func (m *memory) filterTimers(f timer.Filter) []*row {
	return slices.DeleteFunc(filterByName(&m.timers, f), func(r *row) bool {
		return r.due.Before(f.Since) || !r.dueBefore(f.Until) || f.Unsendable && !r.unsendable
	})
}

func compareByDue(a, b *row) int {
	return cmp.Or(a.due.Compare(b.due), strings.Compare(a.destination, b.destination), strings.Compare(a.key, b.key), strings.Compare(a.id, b.id))
}

func (m *memory) DuePage(ctx context.Context, _ timer.DB, f timer.Filter, o timer.DueOptions) ([]timer.DueEntry, error) {
	return withLock(ctx, m, func() ([]timer.DueEntry, error) {
		after := &row{due: o.After.Due, destination: o.After.Destination, key: o.After.Key, id: o.After.MessageID}
		rows := slices.DeleteFunc(m.filterTimers(f), func(r *row) bool { return compareByDue(r, after) <= 0 })
		slices.SortFunc(rows, compareByDue)
		entries := []timer.DueEntry{}
		for _, r := range rows[:min(len(rows), o.Limit)] {
			e := timer.DueEntry{Destination: r.destination, Entry: r.entry(), Size: len(r.body)}
			if o.BodyBytes > 0 {
				e.ContentType, e.Headers, e.Body = r.contentType, maps.Clone(r.headers), bytes.Clone(r.body[:min(len(r.body), o.BodyBytes)])
			}
			entries = append(entries, e)
		}
		return entries, nil
	})
}

func (m *memory) DueCounts(ctx context.Context, _ timer.DB, f timer.Filter, splits []time.Time) ([]int, error) {
	return withLock(ctx, m, func() ([]int, error) {
		counts := make([]int, len(splits)+1)
		for _, r := range m.filterTimers(f) {
			counts[sort.Search(len(splits), func(i int) bool { return r.due.Before(splits[i]) })]++
		}
		return counts, nil
	})
}

func (m *memory) Upcoming(ctx context.Context, _ timer.DB, f timer.Filter, limit int) (storage.Upcoming, error) {
	return withLock(ctx, m, func() (storage.Upcoming, error) {
		rows := filterByName(&m.schedules, f)
		slices.SortFunc(rows, compareByDue)
		u := storage.Upcoming{Total: len(rows), Now: dbNow()}
		for _, r := range rows {
			if s := r.schedule; !s.paused && r.dueBefore(f.Until) && len(u.Active) < limit {
				u.Active = append(u.Active, storage.Schedule{Destination: r.destination, Key: r.key, Cron: s.cron, Zone: s.zone, Next: r.due})
			}
		}
		return u, nil
	})
}
