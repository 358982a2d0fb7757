package ladderui

import (
	"crypto/rand"
	"html/template"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
)

var templateFuncs = template.FuncMap{
	"words":    commandline.InWords,
	"count":    humanize.Count,
	"number":   humanize.Number[int],
	"long":     humanize.Number[int64],
	"known":    humanize.Optional,
	"when":     func(t time.Time) string { return commandline.FromNow(time.Until(t)) },
	"past":     func(t time.Time) bool { return t.Before(time.Now()) },
	"rate":     humanize.Rate,
	"positive": func(n *int64) bool { return optional.OrZero(n) > 0 },
	"utc":      formatUTC,
	"short":    formatShortTime,
	"plain":    errorText,
	"shorten":  humanize.Shorten,
	"elide":    elide,
	"causes":   func() string { return overview.WhyNotFound },
	"skipped":  overview.DescribeSkipped,
	"route":    timerroute.Describe,
	"key":      overview.QuoteKey,
	"escape":   url.QueryEscape, // for form values, because browsers would change unescaped line breaks
	"parts":    splitText,
	"random":   rand.Text,
}

// elide drops the middle of a name that exceeds the limit in bytes, because names often differ only
// at their end.
func elide(name string, limit int) string {
	if len(name) <= limit {
		return humanize.Shorten(name, limit)
	}
	return humanize.Shorten(name, limit/2) + strings.ToValidUTF8(name[len(name)-limit/2:], "")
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
		plain := textPart{Text: text[end:at[0]]}
		marked := textPart{Text: strings.Trim(found, "`"), Code: found[0] == '`', Time: t}
		all = append(all, plain, marked)
		end = at[1]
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
