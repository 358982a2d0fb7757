package main

import (
	"fmt"
	"io"
	"iter"
	"strings"
	"text/tabwriter"
)

// A table aligns its columns. Tabs and line breaks in a cell are escaped.
type table struct {
	*tabwriter.Writer
	indent string
}

func newTable(out io.Writer, indent string) table {
	return table{tabwriter.NewWriter(out, 0, 0, 3, ' ', 0), indent}
}

func (t table) row(cells ...any) {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		texts[i] = escapeControls(fmt.Sprint(cell), "")
	}
	fmt.Fprintln(t, t.indent+strings.Join(texts, "\t"))
}

// writeTable writes list as a table. If list is empty, it writes emptyText instead.
func writeTable[T any](t table, list iter.Seq[T], emptyText string, heading []any, row func(T) []any) error {
	const rowsPerFlush = 10_000 // a table keeps its rows in memory until it is flushed
	rows := 0
	for value := range list {
		if rows == 0 {
			t.row(heading...)
		}
		t.row(row(value)...)
		rows++
		if rows%rowsPerFlush == 0 {
			if err := t.Flush(); err != nil {
				return err
			}
		}
	}
	if rows == 0 {
		t.row(emptyText)
	}
	return t.Flush()
}
