package ladderhttp

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// A client of golang.org/x/oauth2 fetches its token inside its transport. This file reads the texts
// of that package's errors, so that ladder doesn't depend on it. The tests in
// internal/test/docs/libraries provoke them.

var (
	// oauth2Error matches an error of oauth2 or a subpackage. Its group is the text after the name.
	oauth2Error = regexp.MustCompile(`(?s)^oauth2(?:/\w+)?: (.*)`)

	// issuerResponse matches a text that quotes a response. Its groups are the status and the body.
	issuerResponse = regexp.MustCompile(`(?s)^(?:cannot fetch token:|status code) (\d{3})\b[^:]*: (.*)`)

	// errorCode matches a code of RFC 6749. A sentence in its place could repeat a secret.
	errorCode = regexp.MustCompile(`^[A-Za-z_-]{1,40}$`)
)

// whyNoToken reports whether an error of client.Do means that the client got no token. The reason
// has nothing of the issuer's response except its code or status, but it can have URLs.
func whyNoToken(client *http.Client, target *url.URL, err error) (reason string, ok bool) {
	for wrapped := err; wrapped != nil; wrapped = errors.Unwrap(wrapped) {
		if match := oauth2Error.FindStringSubmatch(wrapped.Error()); match != nil {
			return withoutResponse(match[1]), true
		}
	}
	// If the issuer doesn't answer, oauth2's transport returns the error of its own POST as it is.
	reason = reasonOf(err)
	usesOAuth2 := fmt.Sprintf("%T", client.Transport) == "*oauth2.Transport"
	isOtherPost := strings.HasPrefix(reason, `Post "`) && !strings.HasPrefix(reason, fmt.Sprintf("Post %q", target))
	return reason, usesOAuth2 && isOtherPost
}

// withoutResponse reduces a text of oauth2 to the issuer's code or status, if it quotes the issuer.
func withoutResponse(text string) string {
	if quoted, err := strconv.QuotedPrefix(text); err == nil { // oauth2 has found the code
		return codeOr(strings.Trim(quoted, `"`), "the issuer answered with an error")
	}
	match := issuerResponse.FindStringSubmatch(text)
	if match == nil {
		return text
	}
	status, _ := strconv.Atoi(match[1])
	var body struct{ Error string }
	_ = json.Unmarshal([]byte(match[2]), &body) // a page has no code
	return codeOr(body.Error, answered("the issuer", status))
}

func codeOr(code, otherwise string) string {
	if errorCode.MatchString(code) {
		return "the issuer answered " + code
	}
	return otherwise
}
