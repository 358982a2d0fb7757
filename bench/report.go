package main

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A section is the result of one scenario.
type section struct {
	title   string
	text    string // describes the measurement, in Markdown
	tables  []table
	figures []figure
	targets []target
}

// A table has one row for each variant. The first column has its name.
type table struct {
	caption string
	columns []string
	rows    [][]string
}

// A target is a limit that a result should meet.
type target struct {
	what   string
	got    float64
	want   float64
	atMost bool // want is an upper limit, otherwise a lower one
}

func (t target) met() bool {
	if t.atMost {
		return t.got <= t.want
	}
	return t.got >= t.want
}

func (t target) String() string {
	limit, verdict := "at least", "met"
	if t.atMost {
		limit = "at most"
	}
	if !t.met() {
		verdict = "**missed**"
	}
	return fmt.Sprintf("%s: %s (%s %s): %s", t.what, number(t.got), limit, number(t.want), verdict)
}

// number formats a value with three significant digits, or as an integer if it is 100 or more. It
// returns a dash for NaN.
func number(f float64) string {
	switch {
	case math.IsNaN(f):
		return "–"
	case f >= 100 || f <= -100 || f == 0:
		return strconv.FormatFloat(f, 'f', 0, 64)
	case f >= 10:
		return strconv.FormatFloat(f, 'f', 1, 64)
	default:
		return strconv.FormatFloat(f, 'f', 2, 64)
	}
}

// whole formats a count.
func whole(f float64) string { return strconv.FormatFloat(f, 'f', 0, 64) }

// write writes the report for a release series of RabbitMQ to a directory: its Markdown file, its
// lines of results.csv, and a picture for each figure.
func write(directory, series string, sections map[string]*section, order []string) error {
	if err := os.MkdirAll(directory, 0o755); err != nil { //nolint:gosec // documentation is public
		return err
	}
	if err := writeFile(filepath.Join(directory, "report-"+series+".md"), func(w io.Writer) error {
		return writeMarkdown(w, sections, order)
	}); err != nil {
		return err
	}
	if err := updateCSV(filepath.Join(directory, "results.csv"), sections, order); err != nil {
		return err
	}
	for _, name := range order {
		for _, f := range sections[name].figures {
			if err := f.save(directory); err != nil {
				return fmt.Errorf("picture %s: %w", f.name, err)
			}
		}
	}
	return nil
}

func writeFile(name string, content func(io.Writer) error) error {
	file, err := os.Create(name) //nolint:gosec // the directory is the user's choice
	if err != nil {
		return err
	}
	return errors.Join(content(file), file.Close())
}

func writeMarkdown(w io.Writer, sections map[string]*section, order []string) error {
	var b strings.Builder
	b.WriteString("# Report of `make bench`\n\nWritten by the program in bench/; [README.md](README.md) explains the results.\n")
	for _, name := range order {
		s := sections[name]
		fmt.Fprintf(&b, "\n## %s\n\n%s\n", s.title, s.text)
		for _, t := range s.tables {
			b.WriteString("\n")
			if t.caption != "" {
				b.WriteString(t.caption + ":\n\n")
			}
			writeRow(&b, t.columns)
			b.WriteString("|---" + strings.Repeat("|---:", len(t.columns)-1) + "|\n")
			for _, row := range t.rows {
				writeRow(&b, row)
			}
		}
		for _, f := range s.figures {
			fmt.Fprintf(&b, "\n![%s](%s)\n", f.title, f.file())
		}
		if len(s.targets) > 0 {
			b.WriteString("\nTargets:\n\n")
			for _, t := range s.targets {
				b.WriteString("- " + t.String() + "\n")
			}
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func writeRow(b *strings.Builder, cells []string) {
	b.WriteString("| " + strings.Join(cells, " | ") + " |\n")
}

// fullConditions names the section with the conditions of a full run. Other runs append their
// scenarios, as in "conditions of start".
const fullConditions = "conditions"

// splitName separates the name of a section from the suffix that forSeries and forDisk have added.
func splitName(name string) (plain, suffix string) {
	plain, _, _ = strings.Cut(name, withSyncDelay)
	plain, _, _ = strings.Cut(plain, onBroker)
	return plain, name[len(plain):]
}

// updateCSV writes one line for each cell of each table. A partial run keeps the file's lines of
// scenarios that it has not measured. A full run drops them, because its conditions are not theirs.
// Both keep the lines of other release series and sync delays.
func updateCSV(file string, sections map[string]*section, order []string) error {
	content, err := os.ReadFile(file) //nolint:gosec // the directory is the user's choice
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	lines, err := csv.NewReader(bytes.NewReader(content)).ReadAll()
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	if len(lines) == 0 {
		lines = [][]string{{"scenario", "table", "row", "column", "value"}}
	}
	for _, name := range order {
		if plain, suffix := splitName(name); plain == fullConditions {
			lines = append(lines[:1], slices.DeleteFunc(lines[1:], func(line []string) bool {
				_, other := splitName(line[0])
				return other == suffix
			})...)
		}
		var fresh [][]string
		for _, t := range sections[name].tables {
			for _, row := range t.rows {
				for i, cell := range row[1:] {
					fresh = append(fresh, []string{name, t.caption, row[0], t.columns[i+1], cell})
				}
			}
		}
		if len(fresh) == 0 {
			continue
		}
		old := func(line []string) bool { return line[0] == name }
		at := slices.IndexFunc(lines, old)
		if at < 0 {
			at = len(lines)
		}
		lines = slices.Insert(slices.DeleteFunc(lines, old), at, fresh...)
	}
	return writeFile(file, func(w io.Writer) error { return csv.NewWriter(w).WriteAll(lines) })
}
