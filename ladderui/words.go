package ladderui

import (
	"crypto/rand"
	"html/template"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
)

// functions has the functions for the templates.
var functions = template.FuncMap{
	"words":   commandline.InWords,
	"count":   count,
	"number":  number[int],
	"known":   numberOr,
	"when":    func(t time.Time) string { return commandline.FromNow(time.Until(t)) },
	"utc":     utc,
	"short":   short,
	"plain":   plain,
	"shorten": shorten,
	"escape":  url.QueryEscape, // browsers change line breaks in form values
	"parts":   parts,
	"random":  rand.Text,
}

// A part is a piece of a text for people: plain, a command, or a time that page.js shows in the
// reader's zone.
type part struct {
	Text string
	Code bool
	Time time.Time
}

var special = regexp.MustCompile("`[^`]*`|" + `\d{4}-\d\d-\d\d \d\d:\d\d:\d\d (UTC|[+-]\d\d:\d\d)`)

func parts(text string) (all []part) {
	end := 0
	for _, at := range special.FindAllStringIndex(text, -1) {
		found := text[at[0]:at[1]]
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
func plain(err error) string { return strings.ReplaceAll(err.Error(), "ladder: ", "") }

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

func numberOr(n *int64) string {
	if n == nil {
		return "?"
	}
	return number(*n)
}
