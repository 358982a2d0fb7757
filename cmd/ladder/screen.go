package main

import (
	"cmp"
	"io"
	"os"

	"golang.org/x/term"
)

// A screen describes the terminal that shows an output. The zero value means a file or a pipe.
type screen struct {
	width, height int
	hasColor      bool
}

func (s screen) isTerminal() bool { return s.width > 0 }

// screenOf returns the screen behind out, with its current size.
func screenOf(out io.Writer) screen {
	switch out := unescaped(out).(type) {
	case redirectedWriter:
		return out.screen()
	case *os.File:
		if isTerminal(out) {
			width, height, _ := term.GetSize(int(out.Fd())) // a serial line or a container can report 0
			return screen{cmp.Or(width, 80), cmp.Or(height, 24), os.Getenv("NO_COLOR") == "" && takesEscapeCodes(out)}
		}
	}
	return screen{}
}

// takesEscapeCodes reports whether out is a terminal that can show colors and move its cursor.
func takesEscapeCodes(out io.Writer) bool {
	f, ok := unescaped(out).(*os.File)
	if !ok || !isTerminal(f) {
		return false
	}
	return os.Getenv("TERM") != "dumb" && enableEscapeCodes(f)
}

type redirectedWriter struct {
	io.Writer
	screen func() screen
}

// redirect returns an escapingWriter that writes to a buffer, but has the screen of out. Copy the
// buffer to unescaped(out), because it can contain colors.
func redirect(out, to io.Writer) io.Writer {
	return escapingWriter{redirectedWriter{to, func() screen { return screenOf(out) }}}
}

// A style is the ANSI code of a color or a font weight.
type style string

const (
	plain style = ""
	bold  style = "1"
	dim   style = "2"
	bad   style = "31"
	good  style = "32"
	warn  style = "33"
)

// A cell is a piece of text in a table or a paragraph.
type cell struct {
	text  string
	short string // if set, it replaces text on a terminal
	style style
}

// textOf returns the cell's text for this screen, with all control characters escaped.
func (s screen) textOf(c cell) string {
	if s.isTerminal() {
		c.text = cmp.Or(c.short, c.text)
	}
	return escapeControls(c.text, "")
}

// paint adds a style to text that is already escaped.
func (s screen) paint(text string, with style) string {
	if !s.hasColor || with == plain || text == "" {
		return text
	}
	return "\x1b[" + string(with) + "m" + text + "\x1b[0m"
}
