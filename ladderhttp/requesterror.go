package ladderhttp

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// A requestError is an error of client.Do, with a text that is safe to log and store.
type requestError struct {
	text string
	err  error
}

func (e *requestError) Error() string { return e.text }
func (e *requestError) Unwrap() error { return e.err }

// newRequestError wraps an error of client.Do. Its text has the problem, the target's origin and
// the reason, in that order.
func newRequestError(problem string, target *url.URL, reason string, err error) error {
	if fromClient, ok := errors.AsType[*url.Error](err); ok {
		fromClient.URL = origin(target) // error trackers also report the wrapped errors
	}
	server := cmp.Or(origin(target), "a URL without a host")
	text := fmt.Sprintf("ladder: %s %s: %s", problem, server, redact(reason, target))
	return &requestError{text: text, err: err}
}

// reasonOf returns the text of an error of client.Do, without the method and the URL before it.
func reasonOf(err error) string {
	if fromClient, ok := errors.AsType[*url.Error](err); ok {
		return fromClient.Err.Error()
	}
	return err.Error()
}

// origin returns the scheme and the host of a URL, or "" if it has no host.
func origin(u *url.URL) string {
	if u == nil || u.Host == "" {
		return ""
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host}).String()
}

var (
	// quotation matches a quoted text. Its first group is set if net/http quotes a name from the
	// request there, which the reader needs to find the mistake.
	quotation = regexp.MustCompile(`(?s)((?:field name|value for|invalid method) )?"(?:[^"\\]|\\.)*"?`)
	// urlOrPath matches an unquoted URL or path, up to the next space or quotation mark.
	urlOrPath = regexp.MustCompile(`\w+://[^\s"]*|\B/[^\s"]+`)
	endOfURL  = regexp.MustCompile(`[\s"]`)
)

// redact shortens each URL in an error's text to its origin, and removes paths and quoted texts.
// net/http quotes a malformed response and a bad Location, and a custom transport or CheckRedirect
// can print any URL. redact also drops all lines but the first, because a transport can append a
// whole response.
func redact(text string, target *url.URL) string {
	// A query can contain spaces and quotation marks, so the patterns would not find its end.
	if target != nil && endOfURL.MatchString(target.String()) {
		short := origin(target) + "/…"
		text = strings.ReplaceAll(text, strconv.Quote(target.String()), strconv.Quote(short))
		text = strings.ReplaceAll(text, target.String(), short)
	}
	text, _, _ = strings.Cut(text, "\n")
	text = quotation.ReplaceAllStringFunc(text, redactQuotation)
	return urlOrPath.ReplaceAllStringFunc(text, redactURLOrPath)
}

func redactQuotation(match string) string {
	if isName := !strings.HasPrefix(match, `"`); isName {
		return match
	}
	unquoted, _ := strconv.Unquote(match)
	return strconv.Quote(shorten(unquoted))
}

// redactURLOrPath keeps the punctuation at the end, which belongs to the sentence.
func redactURLOrPath(match string) string {
	address := strings.TrimRight(match, ":,;.)")
	return shorten(address) + match[len(address):]
}

// shorten returns the origin if text is a URL, and "…" otherwise.
func shorten(text string) string {
	u, err := url.Parse(text)
	if err != nil || u.Scheme == "" {
		return "…"
	}
	return cmp.Or(origin(u), "…")
}
