package laddertest_test

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// This file pins what users' programs do. In each row of outcomesFile, a queue gets one message, and
// the handler has one kind of result. If a row changes, so does a program that somebody runs.
//
// Edit the rows that are meant to change by hand, and explain them in the commit. If the file is
// missing, `make golden` writes it, which takes some minutes.

const (
	outcomesFile = "testdata/outcomes.golden.txt"
	observedFor  = 72 * time.Hour
)

var update = flag.Bool("update", false, "write the golden file if it is missing")

type named[T any] struct {
	name  string
	value T
}

var usualPolicies = []named[ladder.RetryPolicy]{
	{"default", nil},
	{"unlimited", ladder.ExponentialBackoff{MaxAttempts: -1}},
	{"NoRetry", ladder.NoRetry{}},
	{"steps 10s 1m 10m", ladder.FixedSteps{10 * time.Second, time.Minute, 10 * time.Minute}},
	{"steps 1m 1h", ladder.FixedSteps{time.Minute, time.Hour}},
	{"steps 5s to 10h", webhookSteps},
	{"own 10s 20s 30s", linearPolicy{10 * time.Second}},
	{"own 1h 2h 3h", linearPolicy{time.Hour}},
}

func returning(err error) ladder.Handler {
	return func(context.Context, *ladder.Delivery) error { return err }
}

var usualResults = []named[ladder.Handler]{
	{"nil", returning(nil)},
	{"error", returning(errDown)},
	{"panic", func(context.Context, *ladder.Delivery) error { panic(errDown) }},
	{"Permanent", returning(ladder.Permanent(errDown))},
	{"RetryAfter 50m", returning(ladder.RetryAfter(50 * time.Minute))},
	{"Unavailable", returning(ladder.Unavailable(errDown))},
	{"Unavailable, nil from 45m", func(_ context.Context, d *ladder.Delivery) error {
		if time.Since(d.FirstDue) < 45*time.Minute {
			return ladder.Unavailable(errDown)
		}
		return nil
	}},
	{"UnavailableFor 50m", returning(ladder.UnavailableFor(errDown, 50*time.Minute))},
	{"empty Mux", ladder.Mux{}.Handle},
	{"Permanent(empty Mux)", func(ctx context.Context, d *ladder.Delivery) error {
		return ladder.Permanent(ladder.Mux{}.Handle(ctx, d))
	}},
}

type program struct {
	cells   []string // the first cells of the program's row
	config  ladder.ConsumerConfig
	handler ladder.Handler
}

func usualPrograms() (all []program) {
	for _, policy := range usualPolicies {
		for _, result := range usualResults {
			for _, key := range []named[func(*ladder.Delivery) string]{{"-", nil}, {"Key", keyInBody}} {
				for _, maxAge := range []named[time.Duration]{{"-", 0}, {"4h", 4 * time.Hour}} {
					config := ladder.ConsumerConfig{Retry: policy.value, Key: key.value, MaxAge: maxAge.value}
					all = append(all, program{[]string{policy.name, result.name, key.name, maxAge.name}, config, result.value})
				}
			}
		}
	}
	return all
}

type outcome struct {
	end            string
	after          time.Duration
	calls, attempt int // the attempt is that of the last call
}

func (p program) run(t *testing.T) outcome {
	t.Helper()
	o := outcome{end: "waits", after: observedFor}
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		start, config := time.Now(), p.config
		config.Queue, config.Destinations = "work", []string{"order"}
		config.Connection = &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}
		b.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
			o.calls, o.attempt = o.calls+1, d.Attempt
			err := p.handler(ctx, d)
			if err == nil {
				o.end, o.after = "handled", time.Since(start)
			}
			return err
		})
		publish(t, b, "order", 0, "ann")
		b.Advance(observedFor)
		for _, d := range b.Failed("work") {
			o.end, o.after = "failed", d.Failure.Last.Sub(start)
			if strings.HasPrefix(d.Failure.Reason, ladder.ErrTooOld.Error()) {
				o.end = "too old"
			}
		}
	})
	return o
}

func TestGoldenOutcomes(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat(outcomesFile); *update && os.IsNotExist(err) {
		writeOutcomes(t)
	}
	text, err := os.ReadFile(outcomesFile)
	require.NoError(t, err)
	rows, programs := strings.Split(strings.TrimSpace(string(text)), "\n")[1:], usualPrograms()
	require.Len(t, rows, len(programs))
	gap := regexp.MustCompile(`\s{2,}`)
	for i, p := range programs {
		cells := gap.Split(strings.TrimSpace(rows[i]), -1)
		require.Equal(t, p.cells, cells[:len(p.cells)])
		want, direct := cells[len(p.cells):], p.run(t)
		p.handler = ladder.Mux{"order": p.handler}.Handle
		for way, got := range map[string]outcome{"directly": direct, "through a Mux": p.run(t)} {
			matches := inRange(t, got.calls, want[0], strconv.Atoi) && inRange(t, got.attempt, want[1], strconv.Atoi) &&
				got.end == want[2] && inRange(t, got.after, want[3], time.ParseDuration)
			assert.True(t, matches, "%s\n%s: %d calls, attempt %d, %s after %v", rows[i], way, got.calls, got.attempt, got.end, got.after)
		}
	}
}

// inRange reports whether a value matches a cell such as "8" or "1h..2h".
func inRange[T int | time.Duration](t *testing.T, value T, cell string, parse func(string) (T, error)) bool {
	t.Helper()
	limits := strings.Split(cell, "..")
	least, err := parse(limits[0])
	require.NoError(t, err)
	most, err := parse(limits[len(limits)-1])
	require.NoError(t, err)
	return least <= value && value <= most
}

// rangeOf returns the cell for some samples. If they differ, the range is twice as wide as theirs,
// so that later runs stay within it.
func rangeOf[T int | time.Duration](samples []T, unit T) string {
	least, most := slices.Min(samples), slices.Max(samples)
	if least == most {
		return fmt.Sprint(least)
	}
	margin := ((most-least)/2/unit + 1) * unit
	return fmt.Sprint(max(least-margin, 0), "..", most+margin)
}

func writeOutcomes(t *testing.T) {
	t.Helper()
	const samples = 300
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(table, "Retry\tresult\tKey\tMaxAge\tcalls\tlast attempt\tend\tafter")
	for _, p := range usualPrograms() {
		end, calls, attempts, times := p.run(t).end, make([]int, samples), make([]int, samples), make([]time.Duration, samples)
		for i := range samples {
			o := p.run(t)
			require.Equal(t, end, o.end, "the end of %q is random", p.cells)
			calls[i], attempts[i], times[i] = o.calls, o.attempt, o.after
		}
		cells := slices.Concat(p.cells, []string{rangeOf(calls, 1), rangeOf(attempts, 1), end, rangeOf(times, time.Second)})
		_, _ = fmt.Fprintln(table, strings.Join(cells, "\t"))
	}
	require.NoError(t, table.Flush())
	require.NoError(t, os.MkdirAll("testdata", 0o755))
	require.NoError(t, os.WriteFile(outcomesFile, []byte(text.String()), 0o644))
}
