package commandline_test

import (
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder/internal/text/commandline"
)

var nanoseconds = map[string]int64{
	"ns": 1, "us": 1e3, "µs": 1e3, "μs": 1e3, "ms": 1e6, "s": 1e9, "m": 60e9, "h": 3600e9, "d": 86400e9, "w": 604800e9,
}

const partSyntax = `(\d+\.?\d*|\.\d+)(ns|us|µs|μs|ms|s|m|h|d|w)`

var (
	part          = regexp.MustCompile(partSyntax)
	wholeDuration = regexp.MustCompile(`^[-+]?(0|(` + partSyntax + `)+)$`)
)

// exactDuration reads a duration with rational numbers. It rounds each part down to a nanosecond.
func exactDuration(text string) (d time.Duration, ok bool) {
	sum := new(big.Int)
	for _, found := range part.FindAllStringSubmatch(text, -1) {
		value, _ := new(big.Rat).SetString(found[1])
		value.Mul(value, big.NewRat(nanoseconds[found[2]], 1))
		sum.Add(sum, new(big.Int).Quo(value.Num(), value.Denom()))
	}
	if !wholeDuration.MatchString(text) || !sum.IsInt64() {
		return 0, false
	}
	if text[0] == '-' {
		sum.Neg(sum)
	}
	return time.Duration(sum.Int64()), true
}

func checkDuration(t require.TestingT, text string) {
	want, ok := exactDuration(text)
	got, err := commandline.ParseDuration(text)
	require.Equal(t, ok, err == nil, "%q: %v, %v", text, got, err)
	require.Equal(t, want, got, text)
	if standard, err := time.ParseDuration(text); err == nil && ok { // it rounds with floats
		require.LessOrEqual(t, (standard - got).Abs(), time.Duration(len(text)), text)
	}
}

func TestDurationsAreExact(t *testing.T) {
	t.Parallel()
	texts := rapid.OneOf(
		rapid.StringMatching(`[-+]?(([0-9]{0,3}\.[0-9]{0,25}|[0-9]{1,6})(ns|us|µs|ms|s|m|h|d|w)){1,4}`),
		rapid.StringMatching(`-?(1525[01]w|10675[12]d|922337203685477580[6-9]ns){1,3}([0-9]{1,2}[dh])?`), // near the limit
		rapid.StringMatching(`[-+ ,.0-9e]{1,6}[dhwD]([-.0-9]{0,3}[dhms]?)?`),
	)
	rapid.Check(t, func(t *rapid.T) {
		for _, text := range rapid.SliceOfN(texts, 20, 20).Draw(t, "texts") {
			checkDuration(t, text)
		}
	})
}

func TestEveryDurationIsReadBack(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		want := time.Duration(rapid.Int64Min(-math.MaxInt64).Draw(t, "duration"))
		want = want.Truncate(rapid.SampledFrom([]time.Duration{1, time.Second, time.Minute, time.Hour}).Draw(t, "unit"))
		got, err := commandline.ParseDuration(commandline.InWords(want))
		require.NoError(t, err)
		require.Equal(t, want, got)
	})
}

// instantsOf returns when the clocks of a zone show a time. It tries each quarter of an hour as the
// offset.
func instantsOf(wall time.Time, zone *time.Location) (all []time.Time) {
	for offset := -15 * time.Hour; offset <= 15*time.Hour; offset += 15 * time.Minute {
		if at := wall.Add(offset); at.In(zone).Format(time.DateTime) == wall.Format(time.DateTime) {
			all = append(all, at)
		}
	}
	return all
}

// typed writes the date and the clock of a time in one of the ways that people do.
func typed(t *rapid.T, wall time.Time) string {
	clocks := []string{"15:04:05.999999999", "15:04:05,000000000", "3:04:05.999999999 pm", "03:04:05.999999999PM"}
	if wall.Equal(wall.Truncate(time.Minute)) {
		clocks = append(clocks, "15:04", "3:04pm")
	}
	if wall.Equal(wall.Truncate(time.Hour)) {
		clocks = append(clocks, "3 PM")
	}
	date := rapid.SampledFrom([]string{"2006-01-02T", "2006-1-2 ", "2006/01/02 ", "2.1.2006 ", "02. 01. 2006, "}).Draw(t, "date")
	return wall.Format(date) + wall.Format(rapid.SampledFrom(clocks).Draw(t, "clock"))
}

func TestTimesAreReadRightOrRefused(t *testing.T) {
	t.Parallel()
	var zones []*time.Location
	for name := range strings.FieldsSeq(`UTC Europe/Berlin Europe/Dublin America/Santiago America/Havana America/St_Johns
		Australia/Lord_Howe Asia/Kathmandu Pacific/Apia Pacific/Chatham Africa/Casablanca Antarctica/Troll`) {
		zones = append(zones, zoneOf(t, name))
	}
	check := func(t *rapid.T) {
		zone := rapid.SampledFrom(zones).Draw(t, "zone")
		near := time.Unix(rapid.Int64Range(1e9, 2e9).Draw(t, "near"), 0).In(zone)
		if _, change := near.ZoneBounds(); !change.IsZero() {
			near = change
		}
		_, offset := near.Zone()
		wall := near.UTC().Add(time.Duration(offset)*time.Second + time.Duration(rapid.Int64Range(-2*3600e9, 2*3600e9).Draw(t, "shift")))
		wall = wall.Truncate(rapid.SampledFrom([]time.Duration{1, time.Second, time.Minute, time.Hour}).Draw(t, "unit"))
		text := typed(t, wall)

		got, err := commandline.ParseTime(text, zone)
		switch want := instantsOf(wall, zone); len(want) {
		case 0:
			require.ErrorContains(t, err, "does not exist")
		case 1:
			require.NoError(t, err)
			require.Equal(t, want[0], got.UTC(), text)
		default:
			require.ErrorContains(t, err, "occurs twice")
		}

		minutes := 15 * rapid.IntRange(-12*4, 14*4).Draw(t, "quarters")
		sign, size := "+", minutes
		if minutes < 0 {
			sign, size = "-", -minutes
		}
		text += fmt.Sprintf(rapid.SampledFrom([]string{"%s%02d:%02d", " %s%02d%02d", " GMT%s%d:%02d"}).Draw(t, "offset"), sign, size/60, size%60)
		got, err = commandline.ParseTime(text, zone)
		require.NoError(t, err)
		require.Equal(t, wall.Add(-time.Duration(minutes)*time.Minute), got.UTC(), text)
	}
	rapid.Check(t, func(t *rapid.T) {
		for range 10 {
			check(t)
		}
	})
}
