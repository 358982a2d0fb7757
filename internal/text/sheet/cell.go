package sheet

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
)

const (
	// cellLimit is the most UTF-16 code units in a cell of Excel.
	cellLimit = 32767
	// cutMark ends a cell that was too long.
	cutMark = "[... cut]"
	// formulaSigns start a formula. East Asian versions of Excel also accept the wide forms.
	formulaSigns = "=+-@＝＋－＠"
)

// harmless returns a cell that a spreadsheet shows as text, within its limit.
func harmless(text string) string {
	// No character has more than four bytes, so this keeps more than fits.
	text = text[:min(len(text), 4*(cellLimit+1))]
	return cut(withoutFormulas(withoutControls(text)))
}

// withoutControls escapes control characters as JSON does, and replaces invalid bytes by U+FFFD.
// Tabs and line breaks stay.
func withoutControls(text string) string {
	var b strings.Builder
	b.Grow(len(text))
	for _, r := range strings.ReplaceAll(text, "\r\n", "\n") {
		if unicode.IsControl(r) && r != '\n' && r != '\t' || r > unicode.MaxLatin1 && unicode.Is(unicode.Bidi_Control, r) {
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// withoutFormulas puts an apostrophe before each formula. Where Excel splits lines at semicolons,
// it ignores our quotes. A cell can then also start after a semicolon, a tab or a line break.
func withoutFormulas(text string) string {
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
		atStart = r == ';' || r == '\t' || r == '\n' || atStart && (r == '"' || unicode.IsSpace(r) || unicode.Is(unicode.Cf, r))
	}
	return b.String()
}

func cut(text string) string {
	units, end := 0, 0
	for i, r := range text {
		if units <= cellLimit-len(cutMark) {
			end = i
		}
		units += utf16.RuneLen(r)
		if r == '\n' {
			units++ // it is written as CRLF
		}
		if units > cellLimit {
			return text[:end] + cutMark
		}
	}
	return text
}
