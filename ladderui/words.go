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

// functions has the functions for the templates.
var functions = template.FuncMap{
	"words":    commandline.InWords,
	"count":    count,
	"number":   number[int],
	"long":     number[int64],
	"known":    numberOr,
	"when":     func(t time.Time) string { return commandline.FromNow(time.Until(t)) },
	"rate":     rate,
	"positive": func(n *int64) bool { return orZero(n) > 0 },
	"utc":      utc,
	"short":    short,
	"plain":    plain,
	"shorten":  shorten,
	"escape":   url.QueryEscape, // browsers change line breaks in form values
	"parts":    parts,
	"random":   rand.Text,
}

// A part is a piece of a text for people: plain, a command, or a time that page.js shows in the
// reader's zone.
type part struct {
	Text string
	Code bool
	Time time.Time
}

// special matches quoted texts too. They come from users, and stay as they are.
var special = regexp.MustCompile(commandline.Pattern + "|\\B`[\\w.-]+`\\B|" + `\B"(?:[^"\\]|\\.)*"\B|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d (UTC|[+-]\d\d:\d\d)`)

func parts(text string) (all []part) {
	end := 0
	for _, at := range special.FindAllStringIndex(text, -1) {
		found := text[at[0]:at[1]]
		if found[0] == '"' {
			continue
		}
		t, _ := commandline.ParseTime(found, time.UTC) // zero for a command
		all, end = append(all, part{Text: text[end:at[0]]}, part{strings.Trim(found, "`"), found[0] == '`', t}), at[1]
	}
	return append(all, part{Text: text[end:]})
}

func utc(t time.Time) string { return t.UTC().Format(time.DateTime) }

// short omits the date of a time if that is today.
func short(t time.Time) string {
	return strings.TrimPrefix(utc(t), time.Now().UTC().Format(time.DateOnly+" "))
}

// plain returns an error without the prefix of the library's errors.
func plain(err error) string { return commandline.WithoutPrefixes(err.Error()) }

// count returns "1 message" or "2,000 messages".
func count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return number(n) + " " + what + "s"
}

func number[N int | int64](n N) string {
	digits := strconv.FormatInt(int64(n), 10)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// rate returns "0", "0.3", "4.0" or "1,200".
func rate(perSecond float64) string {
	if perSecond == 0 || perSecond >= 9.95 {
		return number(int64(math.Round(perSecond)))
	}
	return strconv.FormatFloat(max(perSecond, 0.1), 'f', 1, 64)
}

func numberOr(n *int64) string {
	if n == nil {
		return "?"
	}
	return number(*n)
}
