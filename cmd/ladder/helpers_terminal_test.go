package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/rivo/uniseg"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

var colorCodes = regexp.MustCompile("\x1b\\[[0-9;]*m")

// captureTerminal returns the text that write prints on a pseudo-terminal, with its colors.
func captureTerminal(t *testing.T, columns, rows int, write func(out io.Writer)) string {
	t.Helper()
	display, terminal, err := pty.Open()
	require.NoError(t, err)
	defer func() { _, _ = terminal.Close(), display.Close() }()
	require.NoError(t, pty.Setsize(terminal, &pty.Winsize{Cols: uint16(columns), Rows: uint16(rows)}))
	printed := make(chan []byte, 1)
	go func() {
		text, _ := io.ReadAll(display) // Linux reports the end as EIO
		printed <- text
	}()
	write(escapingWriter{terminal})
	require.NoError(t, terminal.Close())
	return strings.ReplaceAll(string(<-printed), "\r\n", "\n")
}

// printOnTerminal returns the text that write prints on a terminal of 80 by 24, without colors.
func printOnTerminal(t *testing.T, write func(out io.Writer)) string {
	t.Helper()
	return colorCodes.ReplaceAllString(captureTerminal(t, 80, 24, write), "")
}

// onTerminal runs a command line on a pseudo-terminal of 80 by 24. Both outputs are in r.out.
func onTerminal(t *testing.T, arguments ...string) (r ran) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	r.out = printOnTerminal(t, func(out io.Writer) {
		r.code = run(ctx, arguments, streams{strings.NewReader(""), unescaped(out), unescaped(out)})
	})
	return r
}

// assertFits checks that a terminal would not wrap any line of text.
func assertFits(t *testing.T, text string, columns int) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		assert.LessOrEqual(t, uniseg.StringWidth(line), columns, "too wide: %s", line)
	}
}

// printOnScreen is a fast [printOnTerminal] without a pseudo-terminal.
func printOnScreen(width int, write func(out io.Writer)) string {
	var text strings.Builder
	write(escapingWriter{redirectedWriter{&text, func() screen { return screen{width, 24, true} }}})
	return colorCodes.ReplaceAllString(text.String(), "")
}

// asked is the error stream of a command that asks a question. It calls answer when the question
// appears.
type asked struct {
	printed bytes.Buffer
	answer  func()
}

func (a *asked) Write(text []byte) (int, error) {
	if bytes.Contains(text, []byte("to continue")) {
		a.answer()
	}
	return a.printed.Write(text)
}

// answering runs a command line whose standard input is a terminal. It types what answer returns
// when the command asks.
func answering(t *testing.T, answer func() string, arguments ...string) ran {
	t.Helper()
	keyboard, terminal, err := pty.Open()
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = keyboard.Close(), terminal.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var out bytes.Buffer
	failure := asked{answer: func() {
		_, err := keyboard.WriteString(answer() + "\n")
		assert.NoError(t, err)
	}}
	code := run(ctx, arguments, streams{terminal, &out, &failure})
	return ran{code, out.String(), failure.printed.String()}
}

// printStatusOn returns the status as a terminal shows it, and checks that it fits.
func printStatusOn(t *testing.T, s *status, columns, rows int) string {
	t.Helper()
	text := captureTerminal(t, columns, rows, func(out io.Writer) { require.NoError(t, s.print(out, false)) })
	text = colorCodes.ReplaceAllString(text, "")
	t.Log("\n" + text)
	assertFits(t, text, columns)
	assert.Less(t, strings.Count(text, "\n"), rows)
	return text
}

// statusOf returns a status of n queues. The last five have a backlog and failed messages.
func statusOf(t *testing.T, n int, prefix string) *status {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	found := inspection{Report: &ops.Report{Ladder: l.String(), VHost: "/", Taken: time.Now()}, stats: map[string]ops.Backlog{}}
	groups := &messageGroups{map[string][]overview.Group{}, found.Taken}
	for i := range n {
		name := fmt.Sprintf("%s-%03d", prefix, i)
		q := ops.ConsumerQueue{Queue: name, Ready: new(int64), Consumers: new(int64(i % 2))}
		if i >= n-5 {
			*q.Ready, found.stats[name] = 1_234_567, ops.Backlog{In: 1200, Out: float64(i%2) * 1500, Growth: 1200 - float64(i%2)*1500}
			all := overview.GroupSet{}
			all.Add(overview.FailedMessage(&ladder.Delivery{Failure: &ladder.Failure{First: found.Taken, Reason: "POST https://" + prefix + ".example/: \x1b[2J\n" + prefix}}))
			groups.byQueue[ladder.FailedQueue(name)] = all.Sorted()
			found.FailedQueues = append(found.FailedQueues, ops.FailedQueue{Queue: ladder.FailedQueue(name), Ready: 1})
		}
		found.Queues = append(found.Queues, q)
		found.Destinations = append(found.Destinations, ops.Destination{Destination: name, Target: name, Ready: q.Ready})
	}
	return newStatus(l, found, groups, "")
}

const hostile = "red\x1b[31m\x9b31m\u009b2J\r\u202enuf"

func randomText(r *rand.Rand) string {
	pieces := []string{"a", "order-17", " ", " ", "注文", "한", "🙂", "👩\u200d🚀", "❤\ufe0f", "🇩🇪", "e\u0301", "\u0301", "\x1b[2J", "\n", "\t", "\xff"}
	var text strings.Builder
	for range r.IntN(1 << r.IntN(7)) {
		text.WriteString(pieces[r.IntN(len(pieces))])
	}
	return text.String()
}

const (
	sampleUUID  = "0b9f6c1e-52d7-4a38-9c41-7e2f8a6d3b05"
	sampleError = `Post "https://acme.example/hook": dial tcp 192.0.2.1:443: connection refused`
	sampleName  = "注文-webhooks-for-the-customers-of-the-european-region-and-beyond-🙂-東京-17"
)
