package main

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/rivo/uniseg"

	"github.com/rabbitladder/ladder/internal/text/content"
)

// These columns appear in several lists.
var (
	messageColumn = column{title: "message", minWidth: 36, isID: true} // a UUID stays whole
	bodyColumn    = column{title: "body", minor: 1, minWidth: 16, isPreview: true}
	errorColumn   = column{title: "reason", minWidth: 32}

	timerKeyColumn = column{title: "timer key", minor: 1, minWidth: 20, isOptional: true}
	deadlineColumn = column{title: "deadline", minor: 2, isOptional: true}

	// wholeErrorColumn can be narrow, because a longer reason is printed below its row.
	wholeErrorColumn = column{title: "reason", minWidth: 10, isWhole: true}
	// programColumn loses its middle, because the names of replicas usually differ at their end.
	programColumn = column{title: "program", minWidth: 20}
)

func nameColumn(title string, minor int) column {
	return column{title: title, minor: minor, minWidth: 14}
}

func countColumn(title string, minor int) column {
	return column{title: title, minor: minor, isNumber: true}
}

// requestPrefix matches an error of package net/http up to the host.
var requestPrefix = regexp.MustCompile(`^.*?[A-Z][a-z]+ "https?://`)

// statusCode matches a number that may be a status code of HTTP or SMTP, with the characters
// around it.
var statusCode = regexp.MustCompile(`(^|[ =(\[[:^ascii:]]|":)[345]\d\d($|[ :,;)\]}[:^ascii:]])`)

// truncateError keeps both ends of an error, its status code, and the given parts. A failed HTTP
// request begins with the host instead, which tells whose server has failed.
func truncateError(text string, width int, parts ...textRange) string {
	if uniseg.StringWidth(text) <= width {
		return text
	}
	for _, at := range statusCode.FindAllStringIndex(text, -1) {
		parts = append(parts, textRange{at[0], at[1]})
	}
	host := len(requestPrefix.FindString(text))
	if host == 0 || slices.ContainsFunc(parts, func(s textRange) bool { return s.from < host }) {
		return truncateAround(text, width, parts)
	}
	shifted := make([]textRange, len(parts))
	by := host - len("…")
	for i, s := range parts {
		shifted[i] = textRange{s.from - by, s.to - by}
	}
	return truncateAround("…"+text[host:], width, shifted)
}

func formatLocalTime(t time.Time) string { return t.Local().Format(time.DateTime) }

// formatShortTime formats a local time without the date or the year, if those are the current ones.
func formatShortTime(t time.Time) string {
	t = t.Local()
	now := time.Now()
	switch {
	case t.Year() != now.Year():
		return t.Format("2006-01-02 15:04")
	case t.YearDay() != now.YearDay():
		return t.Format("Jan 02 15:04")
	}
	return t.Format(time.TimeOnly)
}

func timeCell(t time.Time) cell { return cell{text: formatLocalTime(t), short: formatShortTime(t)} }

func deadlineCell(deadline time.Time) cell {
	if deadline.IsZero() {
		return cell{}
	}
	return timeCell(deadline)
}

func quoteIfSet(text string) string {
	if text == "" {
		return ""
	}
	return strconv.Quote(excerpt(text))
}

// collapseSpace replaces each run of white space, including line breaks, by one space.
func collapseSpace(text string) string { return strings.Join(strings.Fields(text), " ") }

func reasonCell(reason string) cell { return cell{text: excerpt(reason), short: collapseSpace(reason)} }

// withKey puts a message's customer key, if it has one, before its reason. A column of its own
// would shift the other columns for scripts.
func withKey(key string, hasKey bool, reason cell) cell {
	if hasKey {
		prefix := fmt.Sprintf("(customer key %q) ", key)
		reason.text = strings.TrimSpace(prefix + reason.text)
		reason.short = strings.TrimSpace(prefix + reason.short)
	}
	return reason
}

// excerpt limits a text for a table. The reasons that consumers record are shorter than the limit.
// JSON and CSV output is not truncated.
func excerpt(text string) string {
	const limit = 1 << 10
	if utf8.RuneCountInString(text) > limit {
		return fmt.Sprintf("%.*s...", limit, text)
	}
	return text
}

// bodyPreview decodes a body and returns its beginning, or an empty cell for a binary body. Pipes
// get the first 80 characters in quotes.
func bodyPreview(contentType, encoding string, body []byte) cell {
	const (
		pipeLimit     = 80
		terminalLimit = 500
	)
	body, err := content.Text(contentType, encoding, body)
	switch {
	case err != nil && !isPrintable(body):
		return cell{text: fmt.Sprintf("(not decoded: %.40q)", encoding)}
	case len(body) == 0 || !isPrintable(body):
		return cell{}
	}
	preview := cell{
		text:  fmt.Sprintf("%.*q", pipeLimit, body),
		short: collapseSpace(fmt.Sprintf("%.*s", terminalLimit, body)),
	}
	length := utf8.RuneCount(body)
	if length > pipeLimit {
		preview.text += "..."
	}
	if length > terminalLimit {
		preview.short += "…"
	}
	return preview
}
