package ladderhttp

import (
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"
)

// A client of golang.org/x/oauth2 fetches its token inside its transport. This file reads the texts
// of that package's errors, so that ladder doesn't depend on it. The tests in
// internal/test/docs/libraries provoke them.

var (
	// oauth2Prefix begins the errors of oauth2 and its subpackages. Other transports can wrap them.
	oauth2Prefix = regexp.MustCompile(`(?:^|: )oauth2(?:/\w+)?: `)

	// issuerCode matches a code of RFC 6749, which oauth2 quotes or leaves in the issuer's JSON. A
	// sentence in its place doesn't match, because that can repeat a secret.
	issuerCode = regexp.MustCompile(`(?:^|"error"\s*:\s*)"([A-Za-z_-]{1,40})"`)

	// issuerStatus matches the status that precedes the issuer's response.
	issuerStatus = regexp.MustCompile(`^[a-z :]+ ([1-5]\d\d)\b`)
)

// whyNoToken reports whether the text of a transport's error means that the client got no token.
// The reason has nothing of the issuer's response except its code or status, but it can have URLs.
func whyNoToken(client *http.Client, text string) (reason string, ok bool) {
	prefix := oauth2Prefix.FindStringIndex(text)
	if prefix == nil {
		return text, isUnansweredTokenRequest(client, text)
	}
	text = text[prefix[1]:]
	if match := issuerCode.FindStringSubmatch(text); match != nil {
		return "the issuer answered " + match[1], true
	}
	if match := issuerStatus.FindStringSubmatch(text); match != nil {
		status, _ := strconv.Atoi(match[1])
		return answered("the issuer", status), true
	}
	if hasOddCode := strings.HasPrefix(text, `"`); hasOddCode {
		return "the issuer answered with an error", true
	}
	return text, true
}

// isUnansweredTokenRequest recognizes the one error without oauth2Prefix. If the issuer doesn't
// answer, oauth2's transport returns the error of the http.Client with which it has asked.
func isUnansweredTokenRequest(client *http.Client, text string) bool {
	return fmt.Sprintf("%T", client.Transport) == "*oauth2.Transport" && strings.HasPrefix(text, `Post "`)
}
