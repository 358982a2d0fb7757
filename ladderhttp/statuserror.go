package ladderhttp

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
)

const maxErrorBody = 4 << 10 // in bytes

// A StatusError is a response whose status is not 2xx. [Do] has already closed the response's body.
type StatusError struct {
	StatusCode int
	Header     http.Header

	// Body has the first 4 KiB of the response's body, or as much of that as has arrived. It is not
	// a part of the error's text, because it can repeat the URL or the message.
	Body []byte

	origin string // of the server that has answered
}

func newStatusError(response *http.Response, from *url.URL) *StatusError {
	defer func() { _ = response.Body.Close() }()
	e := &StatusError{StatusCode: response.StatusCode, Header: response.Header, origin: origin(from)}
	// The body of a 101 is the connection itself, and a read would ignore the request's deadline.
	if response.StatusCode != http.StatusSwitchingProtocols {
		e.Body, _ = io.ReadAll(io.LimitReader(response.Body, maxErrorBody)) // the status counts anyway
	}
	return e
}

// Error returns a text such as "ladder: https://api.example.com answered 404 Not Found".
func (e *StatusError) Error() string {
	return "ladder: " + answered(cmp.Or(e.origin, "the server"), e.StatusCode)
}

// answered says which status a server has sent. When the command and the page group failures, they
// keep a number that follows "answered".
func answered(server string, status int) string {
	return strings.TrimSpace(fmt.Sprintf("%s answered %d %s", server, status, http.StatusText(status)))
}
