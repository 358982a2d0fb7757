package commandline_test

import (
	"strconv"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/text/commandline"
)

func zoneOf(tb testing.TB, name string) *time.Location {
	tb.Helper()
	zone, err := time.LoadLocation(name)
	require.NoError(tb, err)
	return zone
}

func inUTC(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05.999") }

func TestParseTime(t *testing.T) {
	t.Parallel()
	berlin := zoneOf(t, "Europe/Berlin")
	for want, texts := range map[string][]string{
		"2026-12-24 08:00:00": {
			"2026-12-24 09:00", "2026-12-24 9:00", "2026-12-24 09:00:00", "2026-12-24T09:00", "2026-12-24t08:00:00z", "2026-12-24 08:00 UTC",
			"2026-12-24 10:00+02:00", "2026-12-24 03:00 -0500", "2026-12-24 9:00 GMT+1", "2026-12-24 13:30 UTC+05:30", "24.12.2026 09:00",
			"24. 12. 2026, 9:00", "2026/12/24 9am", "\u200e 2026-12-24\u00a09:00\u202fa.m.\n",
		},
		"2026-12-24 08:00:00.25": {"2026-12-24T08:00:00.25Z"},
		"2026-12-24 20:00:00":    {"2026-12-24 9:00 pm", "2026-12-24T03:00:00-17:00"},
		"2026-12-24 11:00:00":    {"2026-12-24 12:00 PM"},
		"2026-12-23 23:00:00":    {"2026-12-24", "2026/12/24", "24.12.2026", "2026-12-24 12:00 am"},
		"2026-12-24 00:00:00":    {"2026-12-24 UTC"},
		"2026-10-25 01:30:00":    {"2026-10-25 02:30 +01:00"},
	} {
		for _, text := range texts {
			got, err := commandline.ParseTime(text, berlin)
			require.NoError(t, err)
			assert.Equal(t, want, inUTC(got), text)
		}
	}
	for reason, texts := range map[string][]string{
		"is ambiguous: write year, month and day, as in 2026-12-24 09:00": {"01/02/2026", "01-02-2026 09:00", "24.12.26"},
		"is not a time such as 2026-12-24 09:00": {
			"", "tomorrow", "9:00 pm", "2026-12-24 9", "2026-12-24 24:00", "2026-12-24 9:60", "2026-12-24 13:00 pm",
			"2026-12-24 09:00 CST", "2026-12-24-09:00", "2026-12-24 09:00 +25:00", "0001-01-01",
		},
		"is not in the calendar": {"2026-02-29", "12.24.2026"},
		"looks like a period":    {"2026-12-24 9:00-17:00", "2026-12-24 9:00 -13"},
		"does not exist":         {"2026-03-29 02:30"},
		"occurs twice because the clocks go back: add the offset, as in 2026-10-25 02:30:00 +02:00 or": {"2026-10-25 02:30"},
	} {
		for _, text := range texts {
			_, err := commandline.ParseTime(text, berlin)
			require.ErrorContains(t, err, strconv.Quote(text)+" "+reason)
		}
	}
}

func TestParsePeriod(t *testing.T) {
	t.Parallel()
	now, none := time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC), inUTC(time.Time{})
	for _, c := range []struct{ zone, since, until, from, to string }{
		{"UTC", "", "", none, none},
		{"UTC", "7d", " 2h ago", "2026-12-17 12:00:00", "2026-12-24 10:00:00"},
		{"UTC", "", "2026-12-24 00:00", none, "2026-12-24 00:00:00"},
		{"Europe/Berlin", "2026-10-25", "2026-10-25", "2026-10-24 22:00:00", "2026-10-25 23:00:00"},  // 25 hours
		{"America/Havana", "2025-03-09", "2025-11-01", "2025-03-09 05:00:00", "2025-11-02 04:00:00"}, // no midnight, and two
	} {
		from, to, err := commandline.ParsePeriod(c.since, c.until, zoneOf(t, c.zone), now)
		require.NoError(t, err)
		assert.Equal(t, []string{c.from, c.to}, []string{inUTC(from), inUTC(to)}, c)
	}
	for reason, limits := range map[string][2]string{
		`until "2026-12-23" must be later than since "2026-12-24"`: {"2026-12-24", "2026-12-23"},
		`since "-2h" is negative`:                                  {"-2h", ""},
		"or a duration such as 2h":                                 {"", "17"},
	} {
		_, _, err := commandline.ParsePeriod(limits[0], limits[1], time.UTC, now)
		require.ErrorContains(t, err, reason)
	}
}

func TestPeriodsAcceptNowAndATimeOfDay(t *testing.T) {
	t.Parallel()
	berlin := zoneOf(t, "Europe/Berlin")
	for _, c := range []struct {
		now, want string // in UTC
		texts     []string
	}{
		{"2026-12-24 20:00:00", "2026-12-24 20:00:00", []string{"now", "NOW", " Now\u200e", "21:00"}},
		{"2026-12-24 20:00:00", "2026-12-24 17:06:57", []string{"18:06:57", "17:06:57 UTC", "17:06:57z", "12:06:57-05:00"}},
		{"2026-12-24 20:00:00", "2026-12-24 17:06:00", []string{"18:06", "6:06 pm", "6:06\u202fP.M.", "19:06+02:00", "12:06 -0500", "12:06GMT-5"}},
		{"2026-12-24 20:00:00", "2026-12-24 08:00:00", []string{"9:00", "09:00", "9am", "9 AM"}},
		{"2026-12-24 23:30:00", "2026-12-24 23:00:00", []string{"0:00", "12 am", "23:00 UTC"}}, // Berlin is a day ahead
		{"2026-12-24 23:30:00", "2026-12-24 00:00:00", []string{"0:00 UTC"}},
		{"2026-03-29 12:00:00", "2026-03-29 00:30:00", []string{"1:30"}}, // the clocks go forward
		{"2026-03-29 12:00:00", "2026-03-29 01:30:00", []string{"3:30"}},
		{"2026-10-25 12:00:00", "2026-10-25 01:30:00", []string{"2:30 +01:00"}}, // the clocks go back
	} {
		now, err := time.Parse(time.DateTime, c.now)
		require.NoError(t, err)
		for _, text := range c.texts {
			from, _, err := commandline.ParsePeriod(text, "", berlin, now)
			require.NoError(t, err)
			assert.Equal(t, c.want, inUTC(from), text)
			_, to, err := commandline.ParseComingPeriod("", text, berlin, now)
			require.NoError(t, err)
			assert.Equal(t, c.want, inUTC(to), text)
			_, err = commandline.ParseTime(text, berlin)
			require.Error(t, err, "a due time needs a date")
		}
	}
}

func TestOnlyAComingPeriodAcceptsALaterTimeOfDay(t *testing.T) {
	t.Parallel()
	berlin := zoneOf(t, "Europe/Berlin")
	now := time.Date(2026, 12, 25, 0, 10, 0, 0, berlin)
	const refusal = ` "23:50" has not come yet, because it is 00:10:00 +01:00 now: add a date, as in 2026-12-24 23:50:00 +01:00 for yesterday`
	_, _, err := commandline.ParsePeriod("23:50", "", berlin, now)
	require.EqualError(t, err, "since"+refusal)
	_, _, err = commandline.ParsePeriod("", "23:50", berlin, now)
	require.EqualError(t, err, "until"+refusal)

	_, to, err := commandline.ParseComingPeriod("now", "23:50", berlin, now)
	require.NoError(t, err)
	assert.Equal(t, "2026-12-25 22:50:00", inUTC(to))
}

func TestPeriodsRefuseAnUnclearTimeOfDay(t *testing.T) {
	t.Parallel()
	berlin := zoneOf(t, "Europe/Berlin")
	for _, c := range []struct {
		today, reason string
		texts         []string
	}{
		{"2026-12-24", "is not a time of day such as", []string{"24:00", "9:60", "9:5", "13 pm", "9:00 CET", "9:00 ago", "9:00 - 11:00", "9:00 2026-12-24"}},
		{"2026-12-24", "is not a time such as 2026-12-24 09:00, a time of day, now, or", []string{"9", "18.06", "now ago", "now UTC"}},
		{"2026-12-24", "looks like a period", []string{"9:00-11:00", "9am-11", "9:00 -17:00"}},
		{"2026-03-29", "does not exist", []string{"2:30"}},
		{"2026-10-25", "occurs twice because the clocks go back: add the offset, as in 2026-10-25 02:30:00 +02:00", []string{"2:30"}},
	} {
		now, err := commandline.ParseTime(c.today+" 23:00", berlin)
		require.NoError(t, err)
		for _, text := range c.texts {
			_, _, err := commandline.ParsePeriod(text, "", berlin, now)
			require.ErrorContains(t, err, strconv.Quote(text)+" "+c.reason)
		}
	}
}

// checkBound checks the bounds without a date. A time of day must be less than a day away, and
// mean the same in both kinds of period. A filter of the past must not accept a later one.
func checkBound(t *testing.T, text string, zone *time.Location) {
	t.Helper()
	now := time.Date(2026, 10, 25, 12, 0, 0, 0, zone) // this day has 25 hours in Berlin
	past, _, pastErr := commandline.ParsePeriod(text, "", zone, now)
	coming, _, comingErr := commandline.ParseComingPeriod(text, "", zone, now)
	if _, err := commandline.ParseTime(text, zone); err == nil {
		return
	}
	require.False(t, past.After(now))
	if comingErr != nil || !strings.Contains(text, ":") {
		return
	}
	require.WithinDuration(t, now, coming, 24*time.Hour)
	require.Equal(t, coming.After(now), pastErr != nil)
	if pastErr == nil {
		require.True(t, past.Equal(coming), "%s is not %s", past, coming)
	}
}

// FuzzParseTime also covers the other bounds that periods accept, such as durations.
func FuzzParseTime(f *testing.F) {
	for _, text := range []string{"2026-12-24 9:00 pm GMT+1", "24.12.2026", "2026-10-25T02:30:00.5-05:00", "7d", "-.5w1.25h3µs", "Now", "6:06 pm", "02:30:57 UTC"} {
		f.Add(text)
	}
	zone := zoneOf(f, "Europe/Berlin")
	f.Fuzz(func(t *testing.T, text string) {
		checkDuration(t, text)
		checkBound(t, text, zone)
		_, _, _ = commandline.ParsePeriod(text, text, zone, time.Unix(2e9, 0))
		got, err := commandline.ParseTime(text, zone)
		if err != nil {
			return
		}
		require.False(t, got.IsZero())
		if standard, err := time.Parse(time.RFC3339, text); err == nil {
			require.True(t, standard.Equal(got), "%s is not %s", got, standard)
		}
	})
}
