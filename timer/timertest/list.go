package timertest

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/timer"
)

func (m *memory) CountPrefix(ctx context.Context, _ timer.DB, destination, prefix string) (int, error) {
	return withLock(ctx, m, func() (int, error) { return len(m.timersWithPrefix(destination, prefix)), nil })
}

func (m *memory) TimerPage(ctx context.Context, _ timer.DB, destination string, options timer.ListOptions) ([]timer.Entry, error) {
	return withLock(ctx, m, func() ([]timer.Entry, error) {
		entries := []timer.Entry{}
		for r := range page(&m.timers, destination, options) {
			entries = append(entries, r.entry())
		}
		return entries, nil
	})
}

func (r *row) entry() timer.Entry {
	return timer.Entry{Key: r.key, MessageID: r.id, Due: r.due, Attempts: r.attempts, Error: r.lastError, Unsendable: r.unsendable}
}

func (m *memory) SchedulePage(ctx context.Context, _ timer.DB, destination string, options timer.ListOptions) ([]timer.ScheduleEntry, time.Time, error) {
	entries, err := withLock(ctx, m, func() ([]timer.ScheduleEntry, error) {
		entries := []timer.ScheduleEntry{}
		for r := range page(&m.schedules, destination, options) {
			s := r.schedule
			entries = append(entries, timer.ScheduleEntry{
				Key: r.key, Cron: s.cron, Zone: s.zone, SkipLate: s.skipLate, Paused: s.paused, Next: []time.Time{r.due},
			})
		}
		return entries, nil
	})
	return entries, dbNow(), err
}

// page returns the rows that the options select. Rows with the same key stay on one page.
func page(x *index, destination string, o timer.ListOptions) iter.Seq[*row] {
	return func(yield func(*row) bool) {
		n, last := 0, ""
		for r := range withPrefix(x, destination, o.Prefix, o.After) {
			if n >= o.Limit && r.key != last {
				return
			}
			if r.key == o.After || o.Unsendable && !r.unsendable || !containsFold(r.key, o.Contains) {
				continue
			}
			if o.Stopped && !r.schedule.paused && time.Since(r.due) <= time.Minute {
				continue
			}
			if n, last = n+1, r.key; !yield(r) {
				return
			}
		}
	}
}

// containsFold reports whether key contains text in any letter case. As in the PostgreSQL store, an
// ASCII text matches only ASCII characters: "k" does not match the Kelvin sign.
func containsFold(key, text string) bool {
	ascii := utf8.RuneCountInString(text) == len(text)
	fold := func(r rune) rune {
		if ascii && r >= utf8.RuneSelf {
			return r
		}
		least := r
		for other := unicode.SimpleFold(r); other != r; other = unicode.SimpleFold(other) {
			least = min(least, other)
		}
		return least
	}
	return text == "" || strings.Contains(strings.Map(fold, key), strings.Map(fold, text))
}

func (m *memory) UsedDestinations(ctx context.Context, _ timer.DB) ([]string, error) {
	const limit = 1000
	return withLock(ctx, m, func() ([]string, error) {
		all := []string{}
		for _, x := range []*index{&m.timers, &m.schedules} {
			for r := x.first(); r != nil; r = nextDestination(x, r.destination) {
				all = append(all, r.destination)
			}
		}
		slices.Sort(all)
		all = slices.Compact(all)
		return all[:min(len(all), limit)], nil
	})
}

func (m *memory) ReadStatus(ctx context.Context, _ timer.DB) (timer.Status, error) {
	return withLock(ctx, m, func() (s timer.Status, _ error) {
		now := dbNow()
		if first := m.queue.first(); first != nil {
			s.Overdue = max(now.Sub(first.due), 0)
		}
		for r := range m.timers.from(new(row)) {
			if r.unsendable {
				s.Unsendable++
			}
		}
		for r := range m.schedules.from(new(row)) {
			if r.schedule.paused && !r.due.After(now) {
				s.Paused++
			}
		}
		return s, nil
	})
}

// nextDestination returns the first row of the next destination in the index, or nil.
func nextDestination(x *index, destination string) *row {
	for r := range x.from(&row{destination: destination + "\x00"}) {
		return r
	}
	return nil
}
