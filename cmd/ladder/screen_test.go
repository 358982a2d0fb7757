package main

import (
	"bytes"
	"context"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/creack/pty"
	"github.com/rivo/uniseg"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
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

func TestScreenOf(t *testing.T) { // no t.Parallel: it sets the environment
	assert.Zero(t, screenOf(escapingWriter{new(bytes.Buffer)}))
	for _, c := range []struct {
		size          int
		noColor, term string
		want          screen
	}{
		{50, "", "xterm", screen{50, 50, true}},
		{50, "1", "xterm", screen{50, 50, false}},
		{50, "", "dumb", screen{50, 50, false}},
		{0, "", "xterm", screen{80, 24, true}},
	} {
		t.Setenv("NO_COLOR", c.noColor)
		t.Setenv("TERM", c.term)
		text := captureTerminal(t, c.size, c.size, func(out io.Writer) {
			assert.Equal(t, c.want, screenOf(out))
			assert.Equal(t, c.want, screenOf(redirect(out, io.Discard)))
			printWrapped(out, "", "", cell{text: "a\x1b[32m", style: bad})
			table := newTable(out, "")
			table.row(cell{short: "a\x1b[32m", style: bad})
			require.NoError(t, table.Flush())
		})
		want := `a\u001b[32m`
		if c.want.hasColor {
			want = "\x1b[31m" + want + "\x1b[0m"
		}
		assert.Equal(t, want+"\n"+want+"\n", text)
	}
}
