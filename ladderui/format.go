package ladderui

import (
	"crypto/rand"
	"html/template"
	"math"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
)

var templateFuncs = template.FuncMap{
	"words":    commandline.InWords,
	"count":    pluralize,
	"number":   formatNumber[int],
	"long":     formatNumber[int64],
	"known":    formatOptional,
	"when":     func(t time.Time) string { return commandline.FromNow(time.Until(t)) },
	"past":     func(t time.Time) bool { return t.Before(time.Now()) },
	"rate":     formatRate,
	"positive": func(n *int64) bool { return orZero(n) > 0 },
	"utc":      formatUTC,
	"short":    formatShortTime,
	"plain":    errorText,
	"shorten":  shorten,
	"escape":   url.QueryEscape, // for form values, because browsers would change unescaped line breaks
	"parts":    splitText,
	"random":   rand.Text,
}

// A textPart is a piece of a displayed text: plain text, code, or a time that page.js converts to
// the browser's time zone.
type textPart struct {
	Text string
	Code bool
	Time time.Time
}

// markupPattern matches code in backticks and timestamps. It also matches double-quoted strings, so
// that splitText can skip them: they contain user input, which must be shown verbatim.
var markupPattern = regexp.MustCompile(commandline.Pattern + "|\\B`[\\w.-]+`\\B|" + `\B"(?:[^"\\]|\\.)*"\B|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d (UTC|[+-]\d\d:\d\d)`)

func splitText(text string) (all []textPart) {
	end := 0
	for _, at := range markupPattern.FindAllStringIndex(text, -1) {
		found := text[at[0]:at[1]]
		if found[0] == '"' {
			continue
		}
		t, _ := commandline.ParseTime(found, time.UTC) // the zero time if the match is code
		all, end = append(all, textPart{Text: text[end:at[0]]}, textPart{strings.Trim(found, "`"), found[0] == '`', t}), at[1]
	}
	return append(all, textPart{Text: text[end:]})
}

func formatUTC(t time.Time) string { return t.UTC().Format(time.DateTime) }

// formatShortTime is like formatUTC, but omits the date if it is today's.
func formatShortTime(t time.Time) string {
	return strings.TrimPrefix(formatUTC(t), time.Now().UTC().Format(time.DateOnly+" "))
}

// errorText returns the error's message without prefixes such as "ladder: ".
func errorText(err error) string { return commandline.WithoutPrefixes(err.Error()) }

// pluralize returns a text such as "1 message" or "2,000 messages".
func pluralize(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return formatNumber(n) + " " + what + "s"
}

func formatNumber[N int | int64](n N) string {
	digits := strconv.FormatInt(int64(n), 10)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// formatRate returns a text such as "0", "0.3", "4.0" or "1,200".
func formatRate(perSecond float64) string {
	if perSecond == 0 || perSecond >= 9.95 {
		return formatNumber(int64(math.Round(perSecond)))
	}
	return strconv.FormatFloat(max(perSecond, 0.1), 'f', 1, 64)
}

func formatOptional(n *int64) string {
	if n == nil {
		return "?"
	}
	return formatNumber(*n)
}

// shorten makes text valid UTF-8. If text exceeds the limit in bytes, it is cut and ends with "…".
func shorten(text string, limit int) string {
	if len(text) > limit {
		return strings.ToValidUTF8(text[:limit], "") + "…"
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}
