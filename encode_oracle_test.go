package ladder_test

import (
	"bufio"
	"bytes"
	"fmt"
	"math"
	"math/big"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder"
)

// The oracle is a second, slow implementation of routes. It divides with math/big and writes binary
// with its Text, without shifts and bit counts. It shares only the wire contract with the encoder.
type oracle struct {
	levels int
	unit   time.Duration
	// prefix is what comes before the kind in an object name, "ladder.25x1s".
	prefix string
}

// tenYears is RabbitMQ's limit for x-message-ttl, 315,360,000,000 ms.
var tenYears = new(big.Int).Mul(big.NewInt(315_360_000_000), big.NewInt(1_000_000))

func (o oracle) bigUnit() *big.Int { return big.NewInt(int64(o.unit)) }

// power returns 2^exponent, by multiplication.
func power(exponent int) *big.Int {
	return new(big.Int).Exp(big.NewInt(2), big.NewInt(int64(exponent)), nil)
}

// tooLongTTL reports whether the highest level would wait longer than RabbitMQ allows.
func (o oracle) tooLongTTL() bool {
	return new(big.Int).Mul(power(o.levels-1), o.bigUnit()).Cmp(tenYears) > 0
}

// horizon returns the longest delay in nanoseconds.
func (o oracle) horizon() *big.Int {
	most := new(big.Int).Sub(power(o.levels), big.NewInt(1))
	return most.Mul(most, o.bigUnit())
}

// tooLong reports whether a delay is beyond the horizon.
func (o oracle) tooLong(delay time.Duration) bool {
	return big.NewInt(int64(delay)).Cmp(o.horizon()) > 0
}

// units returns the delay in units, rounded up.
func (o oracle) units(delay time.Duration) *big.Int {
	if delay <= 0 {
		return new(big.Int)
	}
	units, rest := new(big.Int).DivMod(big.NewInt(int64(delay)), o.bigUnit(), new(big.Int))
	if rest.Sign() > 0 {
		units.Add(units, big.NewInt(1))
	}
	return units
}

// unitsWithin returns the value from delay to delay plus slack with the fewest hops. It checks all
// candidates: the result is always the smallest value, rounded up to a multiple of some power of
// two.
func (o oracle) unitsWithin(delay, slack time.Duration) *big.Int {
	best := o.units(delay)
	if delay <= 0 || slack <= 0 {
		return best
	}
	window := new(big.Int).Add(big.NewInt(int64(delay)), big.NewInt(int64(slack)))
	least, most := best, window.Div(window, o.bigUnit())
	for k := 1; k < o.levels; k++ {
		rounded := new(big.Int).Add(least, power(k))
		rounded.Sub(rounded, big.NewInt(1))
		rounded.Mul(rounded.Div(rounded, power(k)), power(k))
		if rounded.Cmp(most) <= 0 && rounded.Cmp(power(o.levels)) < 0 && o.hops(rounded) < o.hops(best) {
			best = rounded
		}
	}
	return best
}

// binary returns the units with one digit for each level.
func (o oracle) binary(units *big.Int) string {
	digits := units.Text(2)
	return strings.Repeat("0", o.levels-len(digits)) + digits
}

func (o oracle) key(units *big.Int, destination string) string {
	return strings.Join(strings.Split(o.binary(units), ""), ".") + "." + destination
}

// exchange returns the name of the exchange of the first 1.
func (o oracle) exchange(units *big.Int) string {
	first := strings.Index(o.binary(units), "1")
	if first < 0 {
		return o.prefix + ".delivery"
	}
	return fmt.Sprintf("%s.level-%02d", o.prefix, o.levels-1-first)
}

func (o oracle) hops(units *big.Int) int { return strings.Count(o.binary(units), "1") }

func TestRouteAgreesWithOracle(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		destination := genDestination().Draw(t, "destination")
		delay := time.Duration(rapid.Int64Max(int64(l.Horizon())).Draw(t, "delay"))
		checkRoute(t, l, delay, destination)
	})
}

// checkRoute compares the route of a delay with the oracle's, and with the results of ParseKey and
// Waits.
func checkRoute(t require.TestingT, l *ladder.Ladder, delay time.Duration, destination string) {
	config := l.Config()
	want := oracle{levels: config.Levels, unit: config.Unit, prefix: l.String()}

	route, err := l.Route(delay, destination)
	if want.tooLong(delay) {
		require.ErrorIs(t, err, ladder.ErrDelayTooLong)
		return
	}
	require.NoError(t, err)
	units := want.units(delay)
	require.Equal(t, units.String(), fmt.Sprint(route.Units))
	require.Equal(t, want.key(units, destination), route.Key)
	require.Equal(t, want.exchange(units), route.Exchange)
	require.Equal(t, want.hops(units), route.Hops())
	require.LessOrEqual(t, len(route.Key), 255)

	parsed, cut, err := l.ParseKey(route.Key)
	require.NoError(t, err)
	require.Equal(t, route.Units, parsed)
	require.Equal(t, destination, cut)

	checkWaits(t, l, route.Units)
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

// fuzzLadder returns a ladder of 1 to 39 levels for any byte.
func fuzzLadder(t *testing.T, levels uint8) *ladder.Ladder {
	t.Helper()
	return mustLadder(t, ladder.Config{Unit: time.Millisecond, Levels: int(levels)%39 + 1})
}

// FuzzRoute makes routes for any delay and destination. They match the oracle and can be parsed, or
// the error says whether the delay or the destination is invalid.
func FuzzRoute(f *testing.F) {
	for _, destination := range []string{
		"", "billing", "sales.billing", "a..b", ".", "*", "#", "a.*", "#.a", "a*", "##", "1.0.1", "größe.日本", "\xff",
		strings.Repeat("x", 243), strings.Repeat("x", 244),
	} {
		f.Add(uint8(5), int64(42*time.Millisecond), destination)
	}
	for _, delay := range []int64{
		math.MinInt64, -1, 0, 1, int64(time.Millisecond) - 1, int64(time.Millisecond), int64(time.Millisecond) + 1,
		int64(63 * time.Millisecond), int64(63*time.Millisecond) + 1, int64(time.Hour), math.MaxInt64,
	} {
		f.Add(uint8(5), delay, "billing")
		f.Add(uint8(0), delay, "billing")
		f.Add(uint8(38), delay, "billing")
	}
	f.Fuzz(func(t *testing.T, levels uint8, delay int64, destination string) {
		l := fuzzLadder(t, levels)
		if !validDestination(l, destination) {
			_, err := l.Route(0, destination)
			require.ErrorIs(t, err, ladder.ErrInvalidDestination)
			_, err = l.BindingKey(destination)
			require.ErrorIs(t, err, ladder.ErrInvalidDestination)
			return
		}
		checkRoute(t, l, time.Duration(delay), destination)

		binding, err := l.BindingKey(destination)
		require.NoError(t, err)
		route, err := l.Route(0, destination)
		require.NoError(t, err)
		require.True(t, topicMatches(splitWords(binding), splitWords(route.Key)))
	})
}

// FuzzUnitsWithin compares any delay with any slack with the oracle.
func FuzzUnitsWithin(f *testing.F) {
	for _, slack := range []int64{math.MinInt64, -1, 0, 1, int64(time.Millisecond), int64(time.Second), math.MaxInt64} {
		for _, delay := range []int64{math.MinInt64, 0, 1, int64(41 * time.Millisecond), int64(1023 * time.Millisecond), int64(time.Hour), math.MaxInt64} {
			f.Add(uint8(5), delay, slack)
			f.Add(uint8(19), delay, slack)
			f.Add(uint8(38), delay, slack)
		}
	}
	f.Fuzz(func(t *testing.T, levels uint8, delay, slack int64) {
		checkUnitsWithin(t, fuzzLadder(t, levels), time.Duration(delay), time.Duration(slack))
	})
}

// validDestination is a second, simple implementation of the rule for destinations.
func validDestination(l *ladder.Ladder, destination string) bool {
	return destination != "" && utf8.ValidString(destination) && !hasWildcardWord(destination) &&
		len(destination)+2*l.Config().Levels <= 255
}

const routesHeader = `# Routes of ladders named "ladder", written by TestGoldenRoutes. Columns are divided by tabs; "-" is empty.
# A row whose delay is "-" says what New returns. Levels, unit, delay and destination go in; the others come out.
# levels	unit	delay	destination	exchange	key	units	hops	error
`

func TestGoldenRoutes(t *testing.T) {
	t.Parallel()
	var got bytes.Buffer
	got.WriteString(routesHeader)
	for _, levels := range []int{1, 6, 12, 20, 28} {
		for _, unit := range []time.Duration{time.Millisecond, time.Second, time.Minute} {
			writeRoutes(&got, levels, unit)
		}
	}
	goldenFile(t, "routes.golden.tsv", got.Bytes())
	checkRoutes(t, got.Bytes())
}

// writeRoutes writes the rows of one ladder.
func writeRoutes(to *bytes.Buffer, levels int, unit time.Duration) {
	l, err := ladder.New(ladder.Config{Levels: levels, Unit: unit})
	if err != nil {
		fmt.Fprintf(to, "%d\t%v\t-\t-\t-\t-\t-\t-\t%v\n", levels, unit, err)
		return
	}
	row := func(delay time.Duration, destination string) {
		route, err := l.Route(delay, destination)
		if err != nil {
			fmt.Fprintf(to, "%d\t%v\t%v\t%s\t-\t-\t-\t-\t%v\n", levels, unit, delay, destination, err)
			return
		}
		fmt.Fprintf(to, "%d\t%v\t%v\t%s\t%s\t%s\t%d\t%d\t-\n",
			levels, unit, delay, destination, route.Exchange, route.Key, route.Units, route.Hops())
	}
	for _, delay := range goldenDelays(levels, unit) {
		row(delay, "email.delivery")
	}
	for _, destination := range []string{
		"billing", "sales.billing", "a..b", ".", "a*", "##", "0", "1.0.1", "größe.日本",
		strings.Repeat("x", l.MaxDestination()),
		"*", "a.#", strings.Repeat("x", l.MaxDestination()+1),
	} {
		row(unit, destination)
	}
}

// goldenDelays returns the delays at which an encoder is most likely to be wrong, in ascending
// order.
func goldenDelays(levels int, unit time.Duration) []time.Duration {
	horizon := time.Duration(1)<<levels - 1
	values := []time.Duration{-1, 0, 1, 2, 3, 42, horizon, horizon + 1}
	for k := range levels {
		power := time.Duration(1) << k
		values = append(values, power-1, power, power+1)
	}
	var delays []time.Duration
	for _, value := range values {
		delays = append(delays, value*unit)
	}
	delays = append(delays, -1, 1, unit-1, unit+1, unit*6/5, horizon*unit-1, horizon*unit+1)
	slices.Sort(delays)
	return slices.Compact(delays)
}

// checkRoutes compares each row with the oracle. A golden file that the code has written only
// proves that the code has not changed. The oracle proves that it is correct.
func checkRoutes(t *testing.T, rows []byte) {
	t.Helper()
	checked := 0
	for lines := bufio.NewScanner(bytes.NewReader(rows)); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "#") {
			continue
		}
		column := strings.Split(lines.Text(), "\t")
		require.Len(t, column, 9, lines.Text())
		assert.Equal(t, oracleColumns(t, column[0], column[1], column[2], column[3], column[8]), column[4:], lines.Text())
		checked++
	}
	require.Greater(t, checked, 600)
}

// oracleColumns returns the expected columns after a row's first four. It takes the text of an
// error from the row if its beginning is correct.
func oracleColumns(t *testing.T, levelsText, unitText, delayText, destination, message string) []string {
	t.Helper()
	levels, err := strconv.Atoi(levelsText)
	require.NoError(t, err)
	unitName := map[string]string{"1ms": "1ms", "1s": "1s", "1m0s": "1m"}[unitText]
	unit, err := time.ParseDuration(unitText)
	require.NoError(t, err)
	o := oracle{levels: levels, unit: unit, prefix: "ladder." + levelsText + "x" + unitName}

	fails := func(kind string) []string {
		require.True(t, strings.HasPrefix(message, kind), "%q should begin with %q", message, kind)
		return []string{"-", "-", "-", "-", message}
	}
	if o.tooLongTTL() {
		require.Equal(t, "-", delayText)
		return fails("ladder: invalid configuration: Levels " + levelsText + ": ")
	}
	delay, err := time.ParseDuration(delayText)
	require.NoError(t, err)
	switch {
	case o.tooLong(delay):
		return fails("ladder: delay too long: " + delayText + " ")
	case destination == "*" || destination == "a.#" || len(destination)+2*levels > 255:
		return fails("ladder: invalid destination " + strconv.Quote(destination[:min(len(destination), 40)]))
	}
	units := o.units(delay)
	return []string{o.exchange(units), o.key(units, destination), units.String(), strconv.Itoa(o.hops(units)), "-"}
}
