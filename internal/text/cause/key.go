package cause

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file finds a message's customer key in its reason. A cause depends only on its own message,
// so that a list, a replay and a drop of a group all select the same messages.

// A keyFinder finds one customer key in one reason.
type keyFinder struct {
	reason string
	forms  []string // the ways in which an error can spell the key
	// needsQuotes is true if the key could also be an ordinary word of the reason.
	needsQuotes bool
}

func newKeyFinder(reason, key string) keyFinder {
	// Numbers and URLs have their own rules, which keep status codes and hosts.
	if !strings.ContainsFunc(key, unicode.IsLetter) || strings.Contains(key, "://") {
		return keyFinder{}
	}
	const minLength = 3
	quoted := strconv.Quote(key)
	return keyFinder{
		reason:      reason,
		forms:       slices.Compact([]string{quoted[1 : len(quoted)-1], key, url.PathEscape(key), url.QueryEscape(key)}),
		needsQuotes: len(key) < minLength || slices.Contains(commonWords, strings.ToLower(key)),
	}
}

// commonWords are frequent in errors. Masking them would join "db: timeout" with "db: refused".
var commonWords = strings.Fields(`
	and are but can for from has not the this was with
	bad canceled closed denied empty eof err error expired failed failure false found full invalid
	missing nil none null refused rejected timeout true unavailable unknown
	account api client connection customer data dial file get host http https json key message name
	order post put read request response server service sql status tcp tenant tls user value write`)

// lengthAt returns the length of the key that begins at reason[i], or 0.
func (f keyFinder) lengthAt(i int) int {
	for _, form := range f.forms {
		rest := f.reason[i:]
		if isCut(f.reason) && strings.HasPrefix(form, rest) {
			form = rest
		}
		if strings.HasPrefix(rest, form) && f.standsAlone(i, i+len(form)) {
			return len(form)
		}
	}
	return 0
}

// standsAlone reports whether reason[start:end] is neither part of a longer word nor likely to be
// an ordinary word.
func (f keyFinder) standsAlone(start, end int) bool {
	before, _ := utf8.DecodeLastRuneInString(f.reason[:start])
	after, _ := utf8.DecodeRuneInString(f.reason[end:])
	if f.needsQuotes {
		return before == '"' && after == '"'
	}
	continuesWord := unicode.IsLetter(before) || (start > 0 && inWord(f.reason, start-1))
	isContinued := unicode.IsLetter(after) || (end < len(f.reason) && inWord(f.reason, end))
	return !continuesWord && !isContinued
}
