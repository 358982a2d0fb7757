package ladder_test

import (
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

func TestMain(m *testing.M) {
	if address := os.Getenv(serviceVariable); address != "" {
		serviceAndExit(address)
	}
	goleak.VerifyTestMain(m)
}

// connectionTo returns a new Connection, not shared with other publishers or consumers.
func connectionTo(urls ...string) *ladder.Connection { return &ladder.Connection{URLs: urls} }

// small is a ladder of a few levels.
func small(tb testing.TB) *ladder.Ladder {
	tb.Helper()
	return mustLadder(tb, ladder.Config{Name: "small", Unit: 10 * time.Millisecond, Levels: 5})
}

// queueNames returns all kinds of queue names that RabbitMQ allows and that leave room for
// ".failed".
func queueNames() []string {
	return []string{
		"mailer", "mailer.eu", "mailer.eu.", ".mailer", "..", "two words", "*", "#", "a.*.b", "a.#", "a*b", "Ünïcödé 📬",
		"1.0.1.mailer", "ladder-retry.*", strings.Repeat("q", 200), strings.Repeat("q", 201), strings.Repeat("q", 248), strings.Repeat("é", 124),
	}
}

var internals = inside.Of(new(ladder.Ladder))

// mustLadder returns a ladder whose configuration the test knows to be valid.
func mustLadder(t require.TestingT, config ladder.Config) *ladder.Ladder {
	l, err := ladder.New(config)
	require.NoError(t, err)
	return l
}

// drawLadder draws a ladder of either queue type with a unit of 1 ms and 1 to 39 levels, the most
// that RabbitMQ's largest TTL allows.
func drawLadder(t *rapid.T) *ladder.Ladder {
	return mustLadder(t, ladder.Config{
		Unit:      time.Millisecond,
		Levels:    rapid.IntRange(1, 39).Draw(t, "levels"),
		QueueType: rapid.SampledFrom([]ladder.QueueType{ladder.Quorum, ladder.Classic}).Draw(t, "queue type"),
	})
}

// drawUnits draws a value that the ladder can carry.
func drawUnits(t *rapid.T, l *ladder.Ladder) uint64 {
	return rapid.Uint64Max(uint64(1)<<l.Config().Levels-1).Draw(t, "units")
}

// genUnit generates a unit of any size, spread over the orders of magnitude from 1 ms to ten years
// rather than over their range.
func genUnit() *rapid.Generator[time.Duration] {
	return rapid.Custom(func(t *rapid.T) time.Duration {
		most := int64(1) << rapid.IntRange(0, 38).Draw(t, "magnitude")
		return time.Duration(rapid.Int64Range(1, most).Draw(t, "milliseconds")) * time.Millisecond
	})
}

// genDestination generates valid destinations that are hard to match: empty words, words that look
// like bits, wildcard characters within a word, and multi-byte characters. None is longer than the
// 177 bytes that 39 levels leave.
func genDestination() *rapid.Generator[string] {
	awkward := rapid.StringOfN(rapid.RuneFrom([]rune("01ab*#é日 \n")), 0, 4, -1)
	words := rapid.SliceOfN(awkward, 1, 6)
	return rapid.OneOf(
		rapid.Map(words, func(words []string) string { return strings.Join(words, ".") }),
		rapid.StringN(1, 40, 170),
		rapid.SampledFrom([]string{"billing", "sales.billing", ".", "a..b", "0", "1.0", strings.Repeat("x", 177)}),
	).Filter(func(destination string) bool { return destination != "" && !hasWildcardWord(destination) })
}

// hasWildcardWord is a second, simple implementation of the rule for words.
func hasWildcardWord(destination string) bool {
	words := strings.Split(destination, ".")
	return slices.Contains(words, "*") || slices.Contains(words, "#")
}

var update = flag.Bool("update", false, "write the golden files that testdata lacks")

// goldenFile compares the code's output with a file in testdata, which -update writes if it is
// missing.
//
// A difference is a change of the wire contract: new code must read messages that old code wrote.
func goldenFile(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if _, err := os.Stat(path); *update && os.IsNotExist(err) {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err, "`go test . -run TestGolden -update` writes it")
	require.Equal(t, strings.Split(string(want), "\n"), strings.Split(string(got), "\n"),
		"%s differs from the code. A released file never changes; delete any other and run `make golden`", path)
}
