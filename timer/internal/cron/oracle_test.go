package cron

import (
	"cmp"
	"flag"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// TestMain fixes the seed. RAPID_SEED or -rapid.seed chooses another one, and 0 a random one.
func TestMain(m *testing.M) {
	if err := flag.Set("rapid.seed", cmp.Or(os.Getenv("RAPID_SEED"), "1")); err != nil {
		panic(err)
	}
	m.Run()
}

var oddZones = []string{
	"Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "America/Havana",
	"Pacific/Apia", "Africa/Casablanca", "Antarctica/Troll", "Europe/Dublin", "Pacific/Chatham",
	"America/Nuuk", "Asia/Gaza",
}

// A model is a schedule that shares no code with Schedule. A nil field means "*".
type model struct{ minutes, hours, days, months, weekdays []int }

func (m model) String() string {
	var words []string
	for _, values := range [][]int{m.minutes, m.hours, m.days, m.months, m.weekdays} {
		var items []string
		for _, value := range values {
			items = append(items, strconv.Itoa(value))
		}
		words = append(words, cmp.Or(strings.Join(items, ","), "*"))
	}
	return strings.Join(words, " ")
}

func (m model) matches(clock time.Time) bool {
	allows := func(values []int, value int) bool { return values == nil || slices.Contains(values, value) }
	if !allows(m.minutes, clock.Minute()) || !allows(m.hours, clock.Hour()) || !allows(m.months, int(clock.Month())) {
		return false
	}
	day, weekday := allows(m.days, clock.Day()), allows(m.weekdays, int(clock.Weekday()))
	return day && weekday || m.days != nil && m.weekdays != nil && (day || weekday)
}

// runs watches the clock minute by minute, and returns the runs before end in order.
func (m model) runs(begin, end time.Time) []time.Time {
	var runs []time.Time
	unseen := clockAt(begin) // the earliest time that the clock has not reached yet
	for now := begin; now.Before(end); now = now.Add(time.Minute) {
		clock := clockAt(now)
		if m.hours == nil {
			unseen = clock
		}
		for at := now; unseen.Before(clock); at, unseen = at.Add(time.Minute), unseen.Add(time.Minute) {
			if m.matches(unseen) && at.Before(end) {
				runs = append(runs, at)
			}
		}
		if clock.Equal(unseen) {
			if m.matches(clock) {
				runs = append(runs, now)
			}
			unseen = unseen.Add(time.Minute)
		}
	}
	slices.SortFunc(runs, time.Time.Compare)
	return slices.CompactFunc(runs, time.Time.Equal)
}

// clockAt returns the time in UTC that reads the same as t.
func clockAt(t time.Time) time.Time {
	_, offset := t.Zone()
	return t.UTC().Add(time.Duration(offset) * time.Second)
}

// nearChanges returns the start of a year, and the hour before each clock change in it.
func nearChanges(zone *time.Location, year int) []time.Time {
	start := time.Date(year, time.January, 1, 0, 0, 0, 0, zone)
	times := []time.Time{start}
	same := func(t time.Time, d time.Duration) bool { return clockAt(t.Add(d)).Sub(clockAt(t)) == d }
	for t := start; t.Year() == year; {
		if same(t, 24*time.Hour) {
			t = t.Add(24 * time.Hour)
			continue
		}
		if !same(t, time.Hour) {
			times = append(times, t)
		}
		t = t.Add(time.Hour)
	}
	return times
}

// drawModel prefers the values that the clock shows around a time.
func drawModel(t *rapid.T, near time.Time) model {
	field := func(label string, most int, values *rapid.Generator[int]) []int {
		if list := rapid.SliceOfN(values, 0, most).Draw(t, label); len(list) > 0 {
			return list
		}
		return nil
	}
	around := func(unit time.Duration, part func(time.Time) int) *rapid.Generator[int] {
		return rapid.Map(rapid.IntRange(-2, 3), func(n int) int {
			return part(clockAt(near).Add(time.Duration(n) * unit))
		})
	}
	m := model{
		minutes: field("minutes", 4, rapid.OneOf(rapid.IntRange(0, 59), rapid.SampledFrom([]int{0, 29, 30, 45, 59}))),
		hours:   field("hours", 4, around(time.Hour, time.Time.Hour)),
	}
	if rapid.Bool().Draw(t, "dated") {
		const day = 24 * time.Hour
		m.days = field("days", 2, around(day, time.Time.Day))
		m.weekdays = field("weekdays", 1, rapid.IntRange(0, 6))
		if m.days == nil {
			m.months = field("months", 1, around(day, func(t time.Time) int { return int(t.Month()) }))
		}
	}
	return m
}

// checkNear compares Next with the model for four days around a time.
func checkNear(t *rapid.T, near time.Time) {
	m := drawModel(t, near)
	s := mustParse(t, m.String(), near.Location().String())
	begin, end := near.Add(-48*time.Hour), near.Add(48*time.Hour)
	runs := m.runs(begin, end)

	check := func(after time.Time) {
		got := s.Next(after)
		i, found := slices.BinarySearchFunc(runs, after, time.Time.Compare)
		if found {
			i++
		}
		if i == len(runs) {
			require.False(t, got.Before(end), "%q after %v: got %v", m, after, got)
		} else if !got.Equal(runs[i]) {
			t.Fatalf("%q after %v: got %v, want %v", m, after, got, runs[i])
		}
	}
	for i := 0; i < len(runs); i += 1 + len(runs)/30 {
		check(runs[i].Add(-1))
		check(runs[i])
	}
	for after := begin; after.Before(end); after = after.Add(5*time.Hour + time.Second) {
		check(after)
	}
	for after := near.Add(-time.Hour); after.Before(near.Add(4 * time.Hour)); after = after.Add(10 * time.Minute) {
		check(after)
	}
}

func TestNextAgreesWithTheModel(t *testing.T) {
	t.Parallel()
	// Zone tables end in 2037 or earlier. 2041 and 2097 follow leap years.
	years := rapid.OneOf(rapid.IntRange(2000, 2105), rapid.SampledFrom([]int{2027, 2037, 2038, 2041, 2097, 2100}))
	rapid.Check(t, func(t *rapid.T) {
		zone, err := Zone(rapid.SampledFrom(oddZones).Draw(t, "zone"))
		require.NoError(t, err)
		checkNear(t, rapid.SampledFrom(nearChanges(zone, years.Draw(t, "year"))).Draw(t, "near"))
	})
}

func TestNextAgreesWithTheModelAtUnusualChanges(t *testing.T) {
	t.Parallel()
	for name, near := range map[string]time.Time{
		"Pacific/Apia":        time.Date(2011, time.December, 30, 9, 0, 0, 0, time.UTC),   // skips a day
		"Pacific/Kwajalein":   time.Date(1969, time.September, 30, 12, 0, 0, 0, time.UTC), // repeats 23 hours
		"Australia/Lord_Howe": time.Date(2027, time.October, 2, 15, 0, 0, 0, time.UTC),    // skips 30 minutes
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			zone, err := Zone(name)
			require.NoError(t, err)
			rapid.Check(t, func(t *rapid.T) { checkNear(t, near.In(zone)) })
		})
	}
}
