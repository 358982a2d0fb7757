package sheet

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
)

const (
	// maxCellLength is Excel's limit for a cell, in UTF-16 code units.
	maxCellLength   = 32767
	truncatedSuffix = "[... cut]"
	// formulaSigns start a formula. East Asian versions of Excel also accept the wide forms.
	formulaSigns = "=+-@＝＋－＠"
)

// sanitizeCell escapes and truncates text, so that a spreadsheet shows it as plain text.
func sanitizeCell(text string) string {
	// Cut a huge text first, to save the work of escaping it. The part that is kept is still too
	// long for a cell, even with four-byte characters, so truncateCell adds its suffix.
	text = text[:min(len(text), 4*(maxCellLength+1))]
	return truncateCell(escapeFormulas(escapeControls(text)))
}

// escapeControls escapes control characters as JSON does, and replaces invalid bytes by U+FFFD.
// Tabs and line breaks stay.
func escapeControls(text string) string {
	var b strings.Builder
	b.Grow(len(text))
	for _, r := range strings.ReplaceAll(text, "\r\n", "\n") {
		isControl := unicode.IsControl(r) && r != '\n' && r != '\t'
		isBidiControl := r > unicode.MaxLatin1 && unicode.Is(unicode.Bidi_Control, r)
		if isControl || isBidiControl {
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// escapeFormulas puts an apostrophe before each formula. In some locales, Excel splits lines at
// semicolons and ignores our CSV quoting. A new cell, and thus a formula, can then start in the
// middle of the text: after a semicolon, a tab or a line break.
func escapeFormulas(text string) string {
	var b strings.Builder
	b.Grow(len(text))
	if strings.HasPrefix(text, "\t") {
		b.WriteByte('\'')
	}
	atStart := true
	for _, r := range text {
		if atStart && strings.ContainsRune(formulaSigns, r) {
			b.WriteByte('\'')
		}
		b.WriteRune(r)
		isSeparator := r == ';' || r == '\t' || r == '\n'
		if isSeparator {
			atStart = true
		} else if atStart {
			atStart = r == '"' || unicode.IsSpace(r) || unicode.Is(unicode.Cf, r)
		}
	}
	return b.String()
}

func truncateCell(text string) string {
	var units, end int
	for i, r := range text {
		if units <= maxCellLength-len(truncatedSuffix) {
			end = i
		}
		units += utf16.RuneLen(r)
		if r == '\n' {
			units++ // a line break is written as CRLF
		}
		if units > maxCellLength {
			return text[:end] + truncatedSuffix
		}
	}
	return text
}
