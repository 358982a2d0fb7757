// Package ladderhttp sends HTTP requests from a [ladder.Handler]. Its errors tell the consumer
// whether the server is unavailable or the message may be at fault.
package ladderhttp

import (
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/rabbitladder/ladder"
)

const (
	// minQuotaWait makes the consumer hold back at the first refusal. Without a wait, it would hold
	// back at the fifth, and five messages would lose an attempt.
	minQuotaWait = time.Second

	// With these statuses, Cloudflare says that it can't reach the server behind it. Its 520 means
	// that the server has sent a bad response, which one message can cause.
	firstCloudflareOutage = 521
	lastCloudflareOutage  = 530
)

// Do is like client.Do, but it returns a response only if the status is 2xx. Close that response's
// body as usual.
//
// A nil client stands for one with a timeout of 30 seconds. Its transport is a copy of
// [http.DefaultTransport], made at the first use, with pings that notice a dead HTTP/2 connection
// within 30 seconds. While the program has replaced that variable, as HTTP mocks do, Do uses the
// replacement as it is. Do never uses [http.DefaultClient].
//
// If you pass a client, give it pings like the example's. Don't use a client that retries. Such a
// client turns a series of 500s into an error without a status, which Do takes for an outage.
//
// A handler can return Do's error as it is:
//
//   - If there is no answer, the error is [ladder.Unavailable]. That includes a timeout, an unknown
//     host, a bad certificate, and a request whose body fails while it is read.
//   - If a client of golang.org/x/oauth2 gets no token, the error is Unavailable, because other
//     messages may need the same token. Of the issuer's response, the text has only the status, or
//     an error code such as invalid_grant.
//   - For 408, 502, 503, 504, and 521 to 530, the error is Unavailable, or [ladder.UnavailableFor]
//     if the response has a Retry-After.
//   - For 429, and for 403 with a Retry-After, the error is UnavailableFor, and the wait is at
//     least a second.
//   - For any other status, the error is a plain one, so the message is retried while the others go
//     on. That includes 500, which one bad message can cause. The error is also plain if net/http
//     refuses to send the request, or if the client's CheckRedirect refuses a redirect.
//
// Do marks no error as [ladder.Permanent]. If a status is final for your API, find the
// [*StatusError] with [errors.As], and decide yourself. A later version may classify a status
// differently.
//
// Do doesn't know an API's own conventions, such as an error in the body of a 200, a bare 403 for a
// used-up quota, or a Retry-After in milliseconds. Check for those in the handler.
//
// Retry-After can be a number of seconds, with or without a fraction. It can also be a Unix time, a
// date of RFC 3339, or an HTTP date, which may end in UTC or an offset instead of GMT. Do compares
// a time with the response's Date header if there is one, so the two clocks need not agree. A wait
// of more than twelve hours counts as twelve hours.
//
// Unless the client has a CheckRedirect, only GET and HEAD follow redirects, and any other redirect
// is a StatusError. Otherwise the 200 of a login page would acknowledge the message. Some
// transports follow redirects themselves, which Do can't prevent. Do then returns an error if a
// redirect has changed the method, as a 302 does. A 307 keeps the method, so Do accepts the
// response that follows it.
//
// A handler's error is logged and stored, and URLs often contain secrets. The error's text
// therefore has only the scheme and the host of a URL, and nothing of the response's body.
// [errors.Is] still finds the cause. The wrapped errors and the fields of a StatusError can have
// whole URLs, so log only the text.
//
// Create the request with the handler's context, so that a shutdown or HandlerTimeout can end it.
//
// If your messages go to several servers, or use different credentials, set ConsumerConfig.Key.
// Otherwise one server that is down, or one user's revoked token, can hold back all the others.
func Do(client *http.Client, request *http.Request) (*http.Response, error) {
	if request == nil {
		return nil, errors.New("ladder: the HTTP request is nil")
	}
	if client == nil {
		client = defaults.clientFor(request.URL)
	}
	response, target, err := send(client, request)
	if err != nil {
		redirectRefused := response != nil // net/http has closed the body then
		return nil, classifyFailure(client, target, err, redirectRefused)
	}
	if response.StatusCode/100 != 2 {
		return nil, classifyStatus(newStatusError(response, target))
	}
	return response, nil
}

// classifyFailure marks an error of client.Do as unavailable, unless the message may be its cause.
func classifyFailure(client *http.Client, target *url.URL, err error, redirectRefused bool) error {
	if reason, ok := whyNoToken(client, target, err); ok {
		return ladder.Unavailable(newRequestError("no token for", target, reason, err))
	}
	reason := reasonOf(err)
	if redirectRefused || isInvalidLocation(err) {
		return newRequestError("can't follow a redirect of", target, reason, err)
	}
	if isInvalidRequest(err) {
		return newRequestError("can't send the request to", target, reason, err)
	}
	return ladder.Unavailable(newRequestError("no answer from", target, reason, err))
}

// classifyStatus marks the error as unavailable if the next message would get the same answer.
func classifyStatus(err *StatusError) error {
	wait := retryAfter(err.Header, time.Now())
	switch {
	case err.isQuota():
		return ladder.UnavailableFor(err, max(wait, minQuotaWait))
	case err.isOutage():
		return ladder.UnavailableFor(err, wait)
	}
	return err
}

func (e *StatusError) isQuota() bool {
	if e.StatusCode == http.StatusForbidden {
		return e.Header.Get("Retry-After") != "" // even a time that we can't read asks us to wait
	}
	return e.StatusCode == http.StatusTooManyRequests
}

func (e *StatusError) isOutage() bool {
	switch e.StatusCode {
	case http.StatusRequestTimeout, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return firstCloudflareOutage <= e.StatusCode && e.StatusCode <= lastCloudflareOutage
}
