package ladderhttp

import (
	"errors"
	"strings"
)

// invalidRequestPrefixes begin the errors with which net/http refuses to send a request. These
// errors have no types, so a test provokes each of them.
var invalidRequestPrefixes = []string{
	"unsupported protocol scheme",
	"invalid Trailer key",
	"idna: invalid label",
	"http: nil Request.",
	"http: Request.",
	"http: ContentLength=",
	"http: no Host in request URL",
	"http: invalid Host header",
	"net/http: invalid ",
	"net/http: can't write control character",
	"http2: invalid ",
	"http2: request body larger than",
	"http2: request header list larger than",
}

// isInvalidRequest reports whether err blames the request. The message may be the cause of such an
// error, so it must not hold back the others.
func isInvalidRequest(err error) bool { return beginsWith(err, invalidRequestPrefixes...) }

// isInvalidLocation reports whether a redirect has a malformed URL. net/http fails before it calls
// CheckRedirect, and doesn't return the response.
func isInvalidLocation(err error) bool { return beginsWith(err, "failed to parse Location header") }

// beginsWith reports whether err, or an error that it wraps, begins with one of the prefixes. The
// rest of a text does not count, because it can quote the server.
func beginsWith(err error, prefixes ...string) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		for _, prefix := range prefixes {
			if strings.HasPrefix(err.Error(), prefix) {
				return true
			}
		}
	}
	return false
}
