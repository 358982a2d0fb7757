package cron

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNext(t *testing.T) {
	const (
		layout = "2006-01-02T15:04Z07:00"
		berlin = "Europe/Berlin"
	)
	// The first time is the argument of Next. The runs follow it.
	for _, test := range []struct{ name, expression, zone, times string }{
		{"day or weekday", "0 0 13 * FRI", "", "2027-01-07T00:00Z 2027-01-08T00:00Z 2027-01-13T00:00Z"},
		{"day with a star", "0 0 */2 * MON", "", "2027-01-01T00:00Z 2027-01-11T00:00Z 2027-01-25T00:00Z"},
		{"weekday with a star", "0 0 1 * */7", "", "2027-01-01T00:00Z 2027-08-01T00:00Z"},
		{"all days without a star", "0 0 1-31 * MON", "", "2027-01-01T00:00Z 2027-01-02T00:00Z"},
		{"only the weekday occurs", "0 0 30 2 MON", "", "2027-01-01T00:00Z 2027-02-01T00:00Z"},
		{"2100 is no leap year", "0 0 29 2 *", berlin, "2096-02-29T00:00+01:00 2104-02-29T00:00+01:00"},
		{"longest wait", "0 0 29 2 */7", berlin, "2088-02-29T00:00+01:00 2128-02-29T00:00+01:00"},
		{"end of a leap year", "@daily", berlin, "2040-12-30T12:00Z 2040-12-31T00:00+01:00 2041-01-01T00:00+01:00"},
		{"last day", "0 9 L * *", "", "2028-01-31T09:00Z 2028-02-29T09:00Z 2028-03-31T09:00Z 2028-04-30T09:00Z"},
		{"before the last day", "0 9 L-2 * *", "", "2027-02-01T00:00Z 2027-02-26T09:00Z 2027-03-29T09:00Z"},
		{"last working day", "0 9 LW * *", "", "2027-01-01T00:00Z 2027-01-29T09:00Z 2027-02-26T09:00Z 2027-03-31T09:00Z"},
		{"first working day", "0 9 1W * *", "", "2027-04-02T00:00Z 2027-05-03T09:00Z 2027-06-01T09:00Z"},
		{"last Friday", "0 9 * * FRIL", "", "2027-01-01T00:00Z 2027-01-29T09:00Z 2027-02-26T09:00Z"},
		{"fifth Monday", "0 9 * * MON#5", "", "2027-01-01T00:00Z 2027-03-29T09:00Z 2027-05-31T09:00Z"},
		{"interval", "@every 45m", "", "2027-01-01T00:01Z 2027-01-01T00:45Z 2027-01-01T01:30Z 2027-01-01T02:15Z"},
		{"interval before the origin", "@every 1w", berlin, "2000-01-01T00:00Z 2000-01-02T00:00+01:00 2000-01-09T00:00+01:00"},
		{"the origin never moves", "@every 1000w", berlin, "2022-01-01T00:00Z 2023-01-01T00:00+01:00 2042-03-02T00:00+01:00"},
		{"hours elapse", "@every 24h", berlin, "2027-03-27T12:00Z 2027-03-28T00:00+01:00 2027-03-29T01:00+02:00"},
		{"weeks follow the clock", "@every 2w from 2027-03-15 09:00", berlin, "2026-01-01T00:00Z 2027-03-15T09:00+01:00 2027-03-29T09:00+02:00"},
		{"first run is skipped", "@every 5h from 2027-03-28 02:30", berlin, "2027-01-01T00:00Z 2027-03-28T03:30+02:00 2027-03-28T08:30+02:00"},
		{"first run is repeated", "@every 1h from 2027-10-31 02:30", berlin, "2027-01-01T00:00Z 2027-10-31T02:30+02:00 2027-10-31T02:30+01:00"},
		{"zero time", "@yearly", "", "0001-01-01T00:00Z 0002-01-01T00:00Z"},
		{"skipped", "30 2 * * *", berlin, "2027-03-27T02:30+01:00 2027-03-28T03:30+02:00 2027-03-29T02:30+02:00"},
		{"skipped, asked late", "30 2 * * *", berlin, "2027-03-28T03:10+02:00 2027-03-28T03:30+02:00"},
		{"skipped, asked early", "30 2 28 3 *", berlin, "2026-07-01T00:00Z 2027-03-28T03:30+02:00"},
		{"skipped onto a run", "30 2,3 * * *", berlin, "2027-03-28T00:00Z 2027-03-28T03:30+02:00 2027-03-29T02:30+02:00"},
		{"skipped among runs", "15,45 2,3 * * *", berlin, "2027-03-28T00:00Z 2027-03-28T03:15+02:00 2027-03-28T03:45+02:00"},
		{"repeated", "30 2 * * *", berlin, "2027-10-30T12:00Z 2027-10-31T02:30+02:00 2027-11-01T02:30+01:00"},
		{"repeated, asked late", "30 2 * * *", berlin, "2027-10-31T02:10+01:00 2027-11-01T02:30+01:00"},
		{"hourly in spring", "30 * * * *", berlin, "2027-03-28T01:30+01:00 2027-03-28T03:30+02:00"},
		{"hourly in autumn", "30 0-23 * * *", berlin, "2027-10-31T02:30+02:00 2027-10-31T02:30+01:00"},
		{"half an hour", "15,40 2 * * *", "Australia/Lord_Howe", "2027-10-02T12:00Z 2027-10-03T02:40+11:00 2027-10-03T02:45+11:00"},
		{"skipped midnight", "@daily", "America/Santiago", "2024-09-07T12:00Z 2024-09-08T01:00-03:00"},
		{"repeated midnight", "@daily", "America/Havana", "2024-11-03T00:00-04:00 2024-11-04T00:00-05:00"},
		{"two hours", "30 1 * * *", "Antarctica/Troll", "2027-03-28T00:00Z 2027-03-28T03:30+02:00"},
		{"skipped day", "0 9 30 12 *", "Pacific/Apia", "2011-01-01T00:00Z 2011-12-31T09:00+14:00"},
		{"skipped day, daily", "0 9 * * *", "Pacific/Apia", "2011-12-29T09:00-10:00 2011-12-31T09:00+14:00 2012-01-01T09:00+14:00"},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := mustParse(t, test.expression, test.zone)
			times := strings.Fields(test.times)
			at, err := time.Parse(layout, times[0])
			require.NoError(t, err)
			for _, want := range times[1:] {
				at = s.Next(at)
				require.Equal(t, want, at.Format(layout))
				require.Same(t, s.zone, at.Location())
			}
		})
	}
}

func TestZeroScheduleHasNoInstant(t *testing.T) {
	require.Zero(t, Schedule{}.Next(time.Now()))
}

func BenchmarkNext(b *testing.B) {
	after := time.Date(2027, time.January, 5, 12, 0, 0, 0, time.UTC)
	for _, expression := range []string{"*/5 * * * *", "30 2 * * *", "30 8 * * MON", "@monthly", "@yearly"} {
		b.Run(expression, func(b *testing.B) {
			s := mustParse(b, expression, "Europe/Berlin")
			for i := 0; b.Loop(); i++ {
				s.Next(after.Add(time.Duration(i%(365*24)) * time.Hour))
			}
		})
	}
}
