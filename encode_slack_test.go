package ladder_test

import (
	"fmt"
	"math"
	"math/big"
	"math/bits"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder"
)

func TestUnitsWithin(t *testing.T) {
	t.Parallel()
	six, usual := ladder.Config{Levels: 6}, ladder.Config{}
	tests := []struct {
		name   string
		config ladder.Config
		delay  time.Duration
		slack  time.Duration
		want   uint64
	}{
		{"the example of the documentation", usual, 1023 * time.Second, time.Second, 1024},
		{"no slack", usual, 1023 * time.Second, 0, 1023},
		{"negative slack", usual, 1023 * time.Second, -time.Hour, 1023},
		{"most negative slack", usual, 1023 * time.Second, math.MinInt64, 1023},
		{"1 ns too little", usual, 1023 * time.Second, time.Second - 1, 1023},
		{"no delay", usual, 0, time.Hour, 0},
		{"negative delay", usual, -time.Hour, 2 * time.Hour, 0},
		{"most negative delay", usual, math.MinInt64, math.MaxInt64, 0},
		{"one hop is not made longer", usual, 1024 * time.Second, time.Hour, 1024},
		{"the shortest of several", six, 3 * time.Second, 40 * time.Second, 4},
		{"a shorter one with as many hops", six, 18 * time.Second, 6 * time.Second, 18},
		{"less hops, not the fewest of all", six, 43 * time.Second, 6 * time.Second, 48},
		{"slack within the rounding", usual, 1022*time.Second + 1, time.Second - 2, 1023},
		{"slack that the rounding uses up", usual, 1022*time.Second + 1, time.Second - 1, 1023},
		{"slack behind the rounding", usual, 1022*time.Second + 1, 2*time.Second - 1, 1024},
		{"a part of a unit", six, 1, 1, 1},
		{"the horizon cuts it off", six, 59 * time.Second, time.Hour, 60},
		{"at the horizon", six, 63 * time.Second, math.MaxInt64, 63},
		{"longest slack", usual, 1023 * time.Second, math.MaxInt64, 1024},
		{"one level", ladder.Config{Levels: 1}, time.Second, time.Hour, 1},
		{"most levels", ladder.Config{Unit: time.Millisecond, Levels: 39}, (1<<39 - 1) * time.Millisecond, math.MaxInt64, 1<<39 - 1},
		{"most levels but one", ladder.Config{Unit: time.Millisecond, Levels: 39}, (1<<38 - 1) * time.Millisecond, math.MaxInt64, 1 << 38},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			l := mustLadder(t, tt.config)
			got, err := l.UnitsWithin(tt.delay, tt.slack)
			require.NoError(t, err)
			assert.Equal(t, tt.want, got)
			checkUnitsWithin(t, l, tt.delay, tt.slack)
		})
	}
}

// Slack must not make a delay beyond the horizon valid.
func TestUnitsWithinDelayTooLong(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 6})
	for _, slack := range []time.Duration{0, time.Second, math.MaxInt64} {
		for _, delay := range []time.Duration{63*time.Second + 1, math.MaxInt64} {
			units, err := l.UnitsWithin(delay, slack)
			require.ErrorIs(t, err, ladder.ErrDelayTooLong)
			assert.ErrorContains(t, err, delay.String())
			assert.Zero(t, units)
		}
	}
	full := mustLadder(t, ladder.Config{Levels: 6, Slack: 1})
	_, err := full.Route(math.MaxInt64, "billing")
	require.ErrorIs(t, err, ladder.ErrDelayTooLong)
}

// All windows below 700 units, compared with a search.
func TestUnitsWithinOfAllSmallWindows(t *testing.T) {
	t.Parallel()
	const limit = 700
	l := mustLadder(t, ladder.Config{Unit: time.Millisecond, Levels: 10})
	for least := range uint64(limit) {
		best := least
		for most := least; most < limit; most++ {
			if bits.OnesCount64(most) < bits.OnesCount64(best) {
				best = most
			}
			got, err := l.UnitsWithin(time.Duration(least)*time.Millisecond, time.Duration(most-least)*time.Millisecond)
			if err != nil || got != best {
				require.NoError(t, err)
				require.Equal(t, best, got, "from %d to %d", least, most)
			}
		}
	}
}

// Random windows, compared with a search.
func TestUnitsWithinAgreesWithSearch(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		least := drawUnits(t, l)
		room := uint64(1)<<l.Config().Levels - 1 - least
		most := least + rapid.Uint64Max(min(room, 5000)).Draw(t, "slack")

		best := least
		for value := least; value <= most; value++ {
			if bits.OnesCount64(value) < bits.OnesCount64(best) {
				best = value
			}
		}
		if least == 0 {
			best = 0
		}
		got, err := l.UnitsWithin(time.Duration(least)*time.Millisecond, time.Duration(most-least)*time.Millisecond)
		require.NoError(t, err)
		require.Equal(t, best, got)
	})
}

func TestUnitsWithinAgreesWithOracle(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		unit := genUnit().Draw(t, "unit")
		delay := genDuration(0, tenYearsTTL-unit).Draw(t, "delay")
		levels, err := ladder.LevelsFor(unit, max(delay, 1))
		require.NoError(t, err)
		if levels < 39 && rapid.Bool().Draw(t, "another level") {
			if _, err := ladder.New(ladder.Config{Unit: unit, Levels: levels + 1}); err == nil {
				levels++
			}
		}
		checkUnitsWithin(t, mustLadder(t, ladder.Config{Unit: unit, Levels: levels}), delay, genDuration(-1, math.MaxInt64).Draw(t, "slack"))
	})
}

// genDuration generates durations of all orders of magnitude.
func genDuration(least, most time.Duration) *rapid.Generator[time.Duration] {
	return rapid.Custom(func(t *rapid.T) time.Duration {
		limit := min(int64(most), int64(1)<<rapid.IntRange(0, 62).Draw(t, "magnitude"))
		return time.Duration(rapid.Int64Range(int64(least), limit).Draw(t, "nanoseconds"))
	})
}

// checkUnitsWithin checks the guarantees of UnitsWithin for a window, and compares the result with
// the oracle.
func checkUnitsWithin(t require.TestingT, l *ladder.Ladder, delay, slack time.Duration) {
	config := l.Config()
	want := oracle{levels: config.Levels, unit: config.Unit}
	units, err := l.UnitsWithin(delay, slack)
	if want.tooLong(delay) {
		require.ErrorIs(t, err, ladder.ErrDelayTooLong)
		return
	}
	require.NoError(t, err)
	require.Equal(t, want.unitsWithin(delay, slack).String(), fmt.Sprint(units))

	exact, err := l.Units(delay)
	require.NoError(t, err)
	require.GreaterOrEqual(t, units, exact, "not early")
	require.LessOrEqual(t, bits.OnesCount64(units), bits.OnesCount64(exact))
	require.Less(t, units, uint64(1)<<config.Levels, "within the horizon")
	if units > exact {
		wait := time.Duration(units) * config.Unit // at most twenty years
		require.LessOrEqual(t, wait-delay, slack, "within the window")
		require.Less(t, bits.OnesCount64(units), bits.OnesCount64(exact), "late for something")
	}
}

// The window is fixed at the call, whenever the message is sent.
func TestSlackIsNotAddedTwice(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		delay := genDuration(0, l.Horizon()).Draw(t, "delay")
		slack := genDuration(0, l.Horizon()).Draw(t, "slack")
		passed := time.Duration(rapid.Int64Range(0, int64(delay)).Draw(t, "passed"))

		units, err := l.UnitsWithin(delay-passed, slack)
		require.NoError(t, err)
		exact, err := l.Units(delay - passed)
		require.NoError(t, err)
		if units > exact {
			require.LessOrEqual(t, passed+time.Duration(units)*l.Config().Unit, delay+slack)
		}
	})
}

// A route's slack is the ladder's fraction of the delay, with the precision of a float64, 53 bits.
func TestRouteWithSlack(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		config := ladder.Config{
			Unit: time.Millisecond, Levels: rapid.IntRange(1, 39).Draw(t, "levels"),
			Slack: rapid.OneOf(rapid.Float64Range(0, 1), rapid.SampledFrom([]float64{0, 0.01, 0.05, 0.125, 0.29, 1})).Draw(t, "slack"),
		}
		l := mustLadder(t, config)
		delay := genDuration(-1, l.Horizon()).Draw(t, "delay")
		route, err := l.Route(delay, "billing")
		require.NoError(t, err)

		fraction := new(big.Rat).SetFloat64(config.Slack)
		exact, _ := fraction.Mul(fraction, new(big.Rat).SetInt64(int64(delay))).Float64()
		near := false
		for _, off := range []float64{-1, 0, 1} { // in the last of 53 bits
			slack := time.Duration(math.Round(exact * (1 + off*0x1p-52)))
			units, err := l.UnitsWithin(delay, slack)
			require.NoError(t, err)
			near = near || units == route.Units
		}
		require.True(t, near, "%d units", route.Units)

		units, destination, err := l.ParseKey(route.Key)
		require.NoError(t, err)
		require.Equal(t, route.Units, units)
		require.Equal(t, "billing", destination)
	})
}

func TestRouteWithSlackByHand(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		slack float64
		delay time.Duration
		want  uint64
	}{
		{0, 1023 * time.Second, 1023},
		{0.01, 1023 * time.Second, 1024},
		{0.28, 100 * time.Second, 128},   // just enough slack
		{0.2799, 100 * time.Second, 100}, // 112 has three hops too
		{0.024, 1000 * time.Second, 1024},
		{1, 513 * time.Second, 1024},
		{1, 33_554_431 * time.Second, 33_554_431},
		{1, 0, 0},
		{1, -time.Hour, 0},
		{1, math.MinInt64, 0},
		{math.SmallestNonzeroFloat64, 1023 * time.Second, 1023},
	} {
		route, err := mustLadder(t, ladder.Config{Slack: c.slack}).Route(c.delay, "billing")
		require.NoError(t, err)
		assert.Equal(t, c.want, route.Units, "%v with %v", c.delay, c.slack)
	}
}

// Slack changes only what publishers write, not what is declared.
func TestSlackChangesNoObject(t *testing.T) {
	t.Parallel()
	exact, loose := mustLadder(t, ladder.Config{}), mustLadder(t, ladder.Config{Slack: 0.5})
	assert.Equal(t, exact.Topology(), loose.Topology())
	assert.Equal(t, exact.String(), loose.String())
	units, err := loose.Units(1023 * time.Second)
	require.NoError(t, err)
	assert.Equal(t, uint64(1023), units, "Units is exact")
	units, err = loose.UnitsWithin(1023*time.Second, 0)
	require.NoError(t, err)
	assert.Equal(t, uint64(1023), units, "UnitsWithin has its own slack")
}

// Over all delays of 20 bits, one percent of slack saves six hops of ten.
func TestMeanHopsWithSlack(t *testing.T) {
	t.Parallel()
	const levels = 20
	l := mustLadder(t, ladder.Config{Levels: levels})
	var exact, hops int
	var added, worst float64
	for value := range uint64(1 << levels) {
		delay := time.Duration(value) * time.Second
		units, err := l.UnitsWithin(delay, delay/100)
		if err != nil {
			require.NoError(t, err)
		}
		exact += bits.OnesCount64(value)
		hops += bits.OnesCount64(units)
		if value > 0 {
			share := float64(units-value) / float64(value)
			added += share
			worst = max(worst, share)
		}
	}
	assert.Equal(t, levels<<levels/2, exact)
	assert.InDelta(t, 4.12, float64(hops)/(1<<levels), 0.005)
	assert.InDelta(t, 0.0031, added/(1<<levels), 0.00005)
	assert.LessOrEqual(t, worst, 0.01)
}
