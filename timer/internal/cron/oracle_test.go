package cron

import (
	"cmp"
	"flag"
	"os"
	"slices"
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

// runs watches the clock minute by minute, and returns the runs before end in order.
func (m model) runs(begin, end time.Time) []time.Time {
	var runs []time.Time
	add := func(at, clock time.Time) {
		if !at.Before(end) || !m.matchesMinute(clock) {
			return
		}
		for second := range 60 {
			if m.second.allows(clock.Add(time.Duration(second) * time.Second)) {
				runs = append(runs, at.Add(time.Duration(second)*time.Second))
			}
		}
	}
	hourly := m.hourly()
	unseen := clockAt(begin) // the earliest time that the clock has not reached yet
	for now := begin; now.Before(end); now = now.Add(time.Minute) {
		clock := clockAt(now)
		if hourly {
			unseen = clock
		}
		for at := now; unseen.Before(clock); at, unseen = at.Add(time.Minute), unseen.Add(time.Minute) {
			add(at, unseen)
		}
		if clock.Equal(unseen) {
			add(now, clock)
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

// checkNear compares Next with the model for four days around a time.
func checkNear(t *rapid.T, near time.Time) {
	begin, end := near.Add(-48*time.Hour), near.Add(48*time.Hour)
	var expression string
	var runs []time.Time
	switch rapid.IntRange(0, 5).Draw(t, "kind") {
	case 0:
		expression, runs = drawElapsed(t, begin, end)
	case 1:
		m := drawDays(t, near)
		expression, runs = m.text, m.runs(begin, end)
	default:
		m := drawModel(t, near)
		expression, runs = m.text, m.runs(begin, end)
	}
	s, err := Parse(expression, near.Location().String())
	if rapid.Bool().Draw(t, "prefix") && !strings.Contains(expression, "*/") { // robfig/cron differs for a day such as */2
		s, err = Parse("CRON_TZ="+near.Location().String()+" "+expression, "")
	}
	require.NoError(t, err)

	check := func(after time.Time) {
		got := s.Next(after)
		i, found := slices.BinarySearchFunc(runs, after, time.Time.Compare)
		if found {
			i++
		}
		if i == len(runs) {
			require.False(t, got.Before(end), "%q after %v: got %v", expression, after, got)
		} else if !got.Equal(runs[i]) {
			t.Fatalf("%q after %v: got %v, want %v", expression, after, got, runs[i])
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
		near := rapid.SampledFrom(nearChanges(zone, years.Draw(t, "year"))).Draw(t, "near")
		for range 2 {
			checkNear(t, near)
		}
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

func TestDatesAgreeWithTheModel(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		begin := time.Date(rapid.IntRange(2020, 2100).Draw(t, "year"), time.January, 1, 0, 0, 0, 0, time.UTC)
		end := begin.AddDate(4, 0, 0)
		for range 4 {
			near := begin.AddDate(0, 0, rapid.IntRange(0, 365).Draw(t, "near"))
			m := model{second: exactly(0, time.Time.Second), minute: exactly(0, time.Time.Minute), hour: exactly(0, time.Time.Hour)}
			m.drawDates(t, near, false)
			s := mustParse(t, m.text, "")
			next := s.Next(begin.Add(-1))
			for day := begin; day.Before(end); day = day.AddDate(0, 0, 1) {
				if m.matchesMinute(day) {
					require.Equal(t, day, next, m.text)
					next = s.Next(day)
				}
			}
			require.False(t, next.Before(end), "%q runs on %v", m.text, next)
		}
	})
}
