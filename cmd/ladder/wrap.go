package main

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/rivo/uniseg"

	"github.com/rabbitladder/ladder/internal/text/commandline"
)

// splitAtWidth splits text after the last character that fits into width columns of a terminal.
func splitAtWidth(text string, width int) (head, rest string) {
	for g := uniseg.NewGraphemes(text); g.Next(); {
		if width -= g.Width(); width < 0 {
			at, _ := g.Positions()
			return text[:at], text[at:]
		}
	}
	return text, ""
}

// truncate replaces the end of text by "…" if the text is wider than width.
func truncate(text string, width int) string {
	if head, rest := splitAtWidth(text, width); rest == "" || width < 1 {
		return head
	}
	head, _ := splitAtWidth(text, width-1)
	return head + "…"
}

// truncateMiddle is like [truncate], but keeps both ends of the text. Names often differ only at
// their end, and an error ends with its cause.
func truncateMiddle(text string, width int) string {
	if uniseg.StringWidth(text) <= width {
		return text
	}
	head := truncate(text, (width+1)/2)
	return head + lastColumns(text, width-uniseg.StringWidth(head))
}

// lastColumns returns the longest end of text that fits into width.
func lastColumns(text string, width int) string {
	_, tail := splitAtWidth(text, uniseg.StringWidth(text)-width)
	if uniseg.StringWidth(tail) > width { // the cut is inside a wide character
		_, tail, _, _ = uniseg.FirstGraphemeClusterInString(tail, -1)
	}
	return tail
}

// A textRange is the part text[from:to] of a text.
type textRange struct{ from, to int }

// truncateAround is like [truncateMiddle], but also keeps the given parts. If they don't all fit,
// it keeps the last ones.
func truncateAround(text string, width int, parts []textRange) string {
	parts = slices.SortedFunc(slices.Values(parts), func(a, b textRange) int { return a.from - b.from })
	for parts = parts[max(len(parts)-width, 0):]; len(parts) > 0; parts = parts[1:] {
		var pieces []string
		end := parts[0].from
		for _, s := range parts {
			from, to := max(end, s.from), max(end, s.to)
			gap := truncate(text[end:from], 1)
			pieces = append(pieces, gap, text[from:to])
			end = to
		}
		kept := strings.Join(pieces, "")
		if room := width - uniseg.StringWidth(kept); room >= 2 {
			tail := text[end:]
			headWidth := max((room+1)/2, room-uniseg.StringWidth(tail))
			kept = truncate(text[:parts[0].from], headWidth) + kept
			room = width - uniseg.StringWidth(kept)
			if uniseg.StringWidth(tail) > room {
				tail = "…" + lastColumns(tail, room-1)
			}
			return truncate(kept+tail, width) // characters can join into a wider one
		}
	}
	return truncateMiddle(text, width)
}

var (
	leadingLetters  = regexp.MustCompile(`^\w{0,5}`)
	trailingLetters = regexp.MustCompile(`[[:alnum:]]*$`)
)

// wordAt returns the character at text[at], with up to five letters or digits on each side.
func wordAt(text string, at int) textRange {
	before := trailingLetters.FindString(text[max(at-5, 0):at])
	_, after, _, _ := uniseg.FirstGraphemeClusterInString(text[at:], -1)
	return textRange{at - len(before), len(text) - len(after) + len(leadingLetters.FindString(after))}
}

// firstDifference returns the index of the first character in which two texts differ.
func firstDifference(a, b string) int {
	for g := uniseg.NewGraphemes(a); g.Next(); {
		if at, _ := g.Positions(); !strings.HasPrefix(b[at:], g.Str()) {
			return at
		}
	}
	return len(a)
}

// wordPattern matches a word. A `command` counts as one word.
var (
	commandPattern = regexp.MustCompile(commandline.Pattern)
	wordPattern    = regexp.MustCompile("(?:" + commandline.Pattern + "|[^ ])+")
)

// wrap splits text into lines, which keep their trailing spaces. The first line has its own width.
// A `command` stays whole even if it is too wide, so that the user can copy it.
func wrap(text string, width, laterWidth int) (lines []string) {
	start := 0
	breakAt := func(end int) {
		lines = append(lines, text[start:end])
		start = end
		width = laterWidth
	}
	for _, word := range wordPattern.FindAllStringIndex(text, -1) {
		if word[0] > start && uniseg.StringWidth(text[start:word[1]]) > width {
			breakAt(word[0])
		}
		if commandPattern.MatchString(text[word[0]:word[1]]) {
			continue
		}
		head, rest := splitAtWidth(text[start:word[1]], width)
		for head != "" && rest != "" {
			breakAt(start + len(head))
			head, rest = splitAtWidth(rest, width)
		}
	}
	return append(lines, text[start:])
}

// printWrapped joins the parts without a separator, and prints them as one paragraph after indent.
// On a terminal it wraps the paragraph, and begins each later line with hanging instead.
func printWrapped(out io.Writer, indent, hanging string, parts ...cell) {
	s := screenOf(out)
	texts := make([]string, len(parts))
	for i, part := range parts {
		texts[i] = s.textOf(part)
	}
	indent = escapeControls(indent, "")
	hanging = escapeControls(hanging, "")
	if !s.isTerminal() {
		fmt.Fprintln(out, indent+strings.Join(texts, ""))
		return
	}
	width := s.width - uniseg.StringWidth(indent)
	laterWidth := s.width - uniseg.StringWidth(hanging)
	offset := 0 // of the line in the paragraph
	for _, line := range wrap(strings.Join(texts, ""), width, laterWidth) {
		var painted strings.Builder
		from := offset
		to := offset + len(strings.TrimRight(line, " "))
		for i, part := range parts {
			text := texts[i]
			if from < len(text) && to > 0 {
				painted.WriteString(s.paint(text[max(from, 0):min(to, len(text))], part.style))
			}
			from -= len(text)
			to -= len(text)
		}
		fmt.Fprintln(unescaped(out), indent+painted.String())
		indent = hanging
		offset += len(line)
	}
}

// printProse prints text and a line break. On a terminal it wraps the text as one paragraph.
func printProse(out io.Writer, text string) {
	if screenOf(out).isTerminal() {
		printWrapped(out, "", "", cell{text: strings.ReplaceAll(text, "\n", " ")})
	} else {
		fmt.Fprintln(out, text)
	}
}
