package main

import (
	"cmp"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/rivo/uniseg"
)

// A column has a title, and says how a table can save space on a terminal.
type column struct {
	title       string
	shortTitle  string // if set, it replaces title on a terminal
	minor       int    // if positive, the column can be dropped; the highest goes first
	minWidth    int    // if positive, the column is shortened to this width before any is dropped
	isNumber    bool   // aligns the column to the right
	isID        bool   // users copy these cells, so other columns go below their minWidth first
	isPipedOnly bool   // a terminal doesn't need the column
	isPreview   bool   // the cells lose their end instead of their middle
	isWhole     bool   // a cell that does not fit is printed below its row
	isOptional  bool   // the column is left out until one of its cells has a text
}

// A table aligns its columns, and escapes tabs and line breaks in its cells. On a terminal, it
// drops and shortens columns until the rows fit. Other outputs get all of the text.
type table struct {
	out     io.Writer
	screen  screen
	indent  string
	columns []column
	rows    [][]cell // escaped, and not yet flushed
	dropped []string // the titles of the columns that did not fit
}

// columnGap is the number of spaces between two columns on a terminal.
const columnGap = 2

// newTable returns a table that begins with the titles of the columns, if there are any.
func newTable(out io.Writer, indent string, columns ...column) *table {
	t := &table{out: out, screen: screenOf(out), indent: indent, columns: slices.Clone(columns)}
	if slices.ContainsFunc(columns, func(c column) bool { return c.title != "" }) {
		heading := make([]any, len(columns))
		for i, c := range columns {
			heading[i] = cell{text: c.title, short: c.shortTitle, style: bold}
		}
		t.row(heading...)
		copy(t.columns, columns) // a title does not make an optional column appear
	}
	return t
}

// row adds a row. A value that is not a [cell] is formatted as by [fmt.Sprint].
func (t *table) row(values ...any) {
	cells := make([]cell, len(values))
	for i, value := range values {
		c, ok := value.(cell)
		if !ok {
			c.text = fmt.Sprint(value)
		}
		cells[i] = cell{text: t.screen.textOf(c), style: c.style}
		if i == len(t.columns) {
			t.columns = append(t.columns, column{})
		}
		if c.text != "" {
			t.columns[i].isOptional = false
		}
	}
	t.rows = append(t.rows, cells)
}

// Flush prints the rows that were added since the last call.
func (t *table) Flush() error {
	defer func() { t.rows = nil }()
	if t.screen.isTerminal() {
		return t.printFitted()
	}
	aligned := tabwriter.NewWriter(t.out, 0, 0, 3, ' ', 0)
	for _, row := range t.rows {
		var texts []string
		for i, c := range row {
			if !t.columns[i].isOptional {
				texts = append(texts, c.text)
			}
		}
		fmt.Fprintln(aligned, t.indent+strings.Join(texts, "\t"))
	}
	return aligned.Flush()
}

func (t *table) printFitted() error {
	whole := make([]int, len(t.columns))
	for _, row := range t.rows {
		for i, c := range row {
			whole[i] = max(whole[i], uniseg.StringWidth(c.text))
		}
	}
	widths := fitColumns(t.columns, whole, t.screen.width-len(t.indent))
	for i, c := range t.columns {
		if widths[i] == 0 && c.isForTerminal() && c.title != "" {
			t.dropped = append(t.dropped, c.title)
		}
	}
	shortened := make([]map[string]string, len(t.columns))
	for i, width := range widths {
		if width > 0 && width < whole[i] {
			shortened[i] = t.shortenColumn(i, width)
		}
	}
	var lines strings.Builder
	for _, row := range t.rows {
		var texts []string
		var below []cell
		for i, c := range row {
			if widths[i] == 0 {
				continue
			}
			text := cmp.Or(shortened[i][c.text], c.text)
			if t.columns[i].isWhole && text != c.text {
				text = ""
				below = append(below, c)
			}
			texts = append(texts, t.columns[i].format(t.screen, cell{text: text, style: c.style}, widths[i]))
		}
		line := t.indent + strings.Join(texts, strings.Repeat(" ", columnGap))
		fmt.Fprintln(&lines, strings.TrimRight(line, " "))
		for _, c := range below {
			printWrapped(redirect(t.out, &lines), t.indent+"  ", t.indent+"  ", c)
		}
	}
	_, err := io.WriteString(unescaped(t.out), lines.String())
	return err
}

// shortenColumn maps the texts of a column to texts that fit into width. If different texts would
// look the same, it shortens them again, and keeps the word in which they first differ.
func (t *table) shortenColumn(i, width int) map[string]string {
	const maxKeptWords = 3
	short := map[string]string{}
	for _, row := range t.rows {
		switch {
		case i >= len(row) || short[row[i].text] != "":
		case t.columns[i].isPreview:
			short[row[i].text] = truncate(row[i].text, width)
		default:
			short[row[i].text] = truncateError(row[i].text, width)
		}
	}
	kept := map[string][]textRange{}
	for range maxKeptWords {
		alike := map[string][]string{}
		for text, s := range short {
			alike[s] = append(alike[s], text)
		}
		for _, texts := range alike {
			if len(texts) == 1 {
				continue
			}
			at := firstDifference(slices.Min(texts), slices.Max(texts))
			for _, text := range texts {
				kept[text] = append(kept[text], wordAt(text, at))
				short[text] = truncateError(text, width, kept[text]...)
			}
		}
	}
	return short
}

func (c column) isForTerminal() bool { return !c.isPipedOnly && !c.isOptional }

// format pads a cell to the given width, and paints it.
func (c column) format(s screen, content cell, width int) string {
	padding := strings.Repeat(" ", max(width-uniseg.StringWidth(content.text), 0))
	if c.isNumber {
		return padding + s.paint(content.text, content.style)
	}
	return s.paint(content.text, content.style) + padding
}

// fitColumns divides the available width among columns whose widest cells have the widths in whole.
// A dropped column gets the width 0.
func fitColumns(columns []column, whole []int, available int) []int {
	widths := make([]int, len(columns))
	for i, c := range columns {
		if !c.isForTerminal() {
			continue
		}
		widths[i] = min(whole[i], max(available, 0))
		if c.minWidth > 0 {
			widths[i] = min(widths[i], max(c.minWidth, uniseg.StringWidth(cmp.Or(c.shortTitle, c.title))))
		}
	}
	for rowWidth(widths) > max(available, 0) {
		minor := highestColumn(widths, func(i int) int { return columns[i].minor })
		if columns[minor].minor > 0 {
			widths[minor] = 0
			continue
		}
		// Even the minimum widths are too wide. Take from the widest text while it stays readable,
		// and then from the widest column of any kind.
		const readableWidth = 12
		widths[highestColumn(widths, func(i int) int {
			if columns[i].minWidth > 0 && !columns[i].isID && widths[i] > readableWidth {
				return available + widths[i]
			}
			return widths[i]
		})]--
	}
	for range available - rowWidth(widths) {
		for i := range widths {
			if widths[i] > 0 && widths[i] < whole[i] && rowWidth(widths) < available {
				widths[i]++
			}
		}
	}
	return widths
}

// highestColumn returns the index of the last visible column with the highest rank.
func highestColumn(widths []int, rank func(i int) int) int {
	highest := -1
	for i, width := range widths {
		if width <= 0 {
			continue
		}
		if highest < 0 || rank(i) >= rank(highest) {
			highest = i
		}
	}
	return highest
}

func rowWidth(widths []int) (sum int) {
	for _, width := range widths {
		if width > 0 {
			sum += width + columnGap
		}
	}
	return sum - columnGap
}

// writeTable writes list as a table, and names the columns that did not fit. If list is empty, it
// writes emptyText instead.
func writeTable[T any](out io.Writer, list iter.Seq[T], emptyText string, columns []column, row func(T) []any) error {
	const rowsPerFlush = 10_000 // a table keeps its rows in memory until it is flushed
	t := newTable(out, "", columns...)
	rows := 0
	for value := range list {
		if rows > 0 && rows%rowsPerFlush == 0 {
			if err := t.Flush(); err != nil {
				return err
			}
			if t.screen.isTerminal() { // repeat the heading, because other columns may fit now
				t = newTable(out, "", columns...)
			}
		}
		t.row(row(value)...)
		rows++
	}
	if rows == 0 {
		printWrapped(out, "", "", cell{text: emptyText})
		return nil
	}
	err := t.Flush()
	if len(t.dropped) > 0 {
		printWrapped(out, "", "", cell{text: "Not shown: " + strings.Join(t.dropped, ", ") + ". Add `| cat` for all.", style: dim})
	}
	return err
}
