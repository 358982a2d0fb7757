// Package cron parses cron expressions and intervals, and computes when they fire in a time zone.
//
// The libraries robfig, gronx, cronexpr and go-cron each lost or repeated a run when clocks
// changed. Randomized tests compare this package with a model that checks the clock every minute.
package cron

import (
	"math/bits"
	"sort"
	"time"
)

const secondsPerDay = 24 * 60 * 60

// A Schedule is a fixed set of instants. It is safe for concurrent use.
//
// When clocks go forward, a skipped time runs later by the size of the jump: 02:30 runs at 03:30.
// When clocks go back, a repeated time runs only the first time. A schedule that allows all 24
// hours runs whenever the clock shows a matching time, even in a repeated hour. Intervals in hours,
// minutes and seconds measure elapsed time, and ignore clock changes.
type Schedule struct {
	seconds, minutes, hours, months bitSet

	days      days
	weekdays  weekdays
	eitherDay bool // if true, a date needs to match only days or weekdays; if false, both

	interval interval // set for "@every", which uses none of the fields above
	zone     *time.Location
}

// A bitSet has a bit for each value that a field allows.
type bitSet uint64

const allHours bitSet = 1<<24 - 1

func (s bitSet) has(value int) bool { return s>>value&1 == 1 }

// nextMember returns the smallest member in the range [value, limit), or limit if there is none.
func (s bitSet) nextMember(value, limit int) int {
	return min(value+bits.TrailingZeros64(uint64(s>>value)), limit)
}

// Next returns the schedule's first instant strictly after the given time, in the schedule's zone.
// Only the zero Schedule returns the zero time.
func (s Schedule) Next(after time.Time) time.Time {
	if s.zone == nil {
		return time.Time{}
	}
	if s.interval.step > 0 && !s.interval.isWallClock {
		return time.Unix(s.interval.atOrAfter(after.Unix()+1), 0).In(s.zone)
	}
	for from := after.Unix() + 1; ; {
		at := s.estimateNext(from)
		if at <= from+secondsPerDay {
			return time.Unix(at, 0).In(s.zone)
		}
		// An estimate more than a day ahead can miss a clock change, but is wrong by less than two
		// days. Estimate again, starting closer to the result.
		from = max(from+secondsPerDay, at-2*secondsPerDay)
	}
}

// estimateNext returns the schedule's first instant at or after the given Unix time. It ignores
// clock changes that are more than a day away. It relies on the fact that no zone changes its
// clocks twice in two days, or by more than a day.
//
// estimateNext finds a clock change by comparing UTC offsets. Time.ZoneBounds would be unreliable
// at the point where a zone's list of transitions ends and its recurring rule takes over.
func (s Schedule) estimateNext(from int64) int64 {
	begin := from - secondsPerDay
	before := s.offset(begin)
	after := s.offset(from + secondsPerDay)
	if before == after {
		return s.nextAtOffset(from, after)
	}
	change := begin + int64(sort.Search(2*secondsPerDay, func(i int) bool {
		return s.offset(begin+int64(i)) != before
	}))

	oldEnd, newBegin := change, change
	if s.hours != allHours {
		oldEnd += max(after-before, 0)   // skipped times keep the old offset
		newBegin += max(before-after, 0) // repeated times have run already
	}
	at := s.nextAtOffset(max(from, newBegin), after)
	if old := s.nextAtOffset(from, before); old < oldEnd {
		return min(old, at)
	}
	return at
}

// offset returns the seconds that the zone is ahead of UTC at a Unix time.
func (s Schedule) offset(at int64) int64 {
	_, offset := time.Unix(at, 0).In(s.zone).Zone()
	return int64(offset)
}

// nextAtOffset returns the schedule's first instant at or after the given Unix time, assuming a
// fixed UTC offset. The loop ends because Parse refuses expressions that never match.
func (s Schedule) nextAtOffset(from, offset int64) int64 {
	if s.interval.isWallClock {
		return s.interval.atOrAfter(from+offset) - offset
	}
	clock := time.Unix(from+offset, 0).UTC()
	for {
		year, month, day := clock.Date()
		hour, minute, second := clock.Clock()
		switch {
		case !s.months.has(int(month)):
			month++
			day = 1
			hour, minute, second = 0, 0, 0
		case !s.matchesDate(date{day, int(clock.Weekday()), monthLength(year, month)}):
			day++
			hour, minute, second = 0, 0, 0
		case !s.hours.has(hour):
			hour = s.hours.nextMember(hour, 24)
			minute, second = 0, 0
		case !s.minutes.has(minute):
			minute = s.minutes.nextMember(minute, 60)
			second = 0
		case !s.seconds.has(second):
			second = s.seconds.nextMember(second, 60)
		default:
			return clock.Unix() - offset
		}
		clock = time.Date(year, month, day, hour, minute, second, 0, time.UTC)
	}
}
