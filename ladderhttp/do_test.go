package ladderhttp_test

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/ladderhttp"
)

func TestEachStatus(t *testing.T) {
	t.Parallel()
	outages := map[int]bool{408: true, 502: true, 503: true, 504: true}
	for status := 521; status <= 530; status++ {
		outages[status] = true
	}
	for status := 300; status <= 599; status++ {
		without, with := plain, plain
		switch {
		case outages[status]:
			without, with = unavailableFor(0), unavailableFor(time.Minute)
		case status == http.StatusTooManyRequests:
			without, with = unavailableFor(time.Second), unavailableFor(time.Minute)
		case status == http.StatusForbidden:
			with = unavailableFor(time.Minute)
		}
		assert.Equal(t, without, classOf(failureOf(t, answering(status, ""), newPost(t, secretURL))), status)
		assert.Equal(t, with, classOf(failureOf(t, answering(status, "60"), newPost(t, secretURL))), status)
	}
}

func TestQuotaWaitsAtLeastASecond(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusForbidden, http.StatusTooManyRequests} {
		for _, retryAfter := range []string{"0", "0.2", "-1", "soon", "Thu, 01 Jan 1970 00:00:00 GMT"} {
			err := failureOf(t, answering(status, retryAfter), newPost(t, secretURL))
			assert.Equal(t, unavailableFor(time.Second), classOf(err), "%d with %q", status, retryAfter)
		}
	}
}

func TestSuccessReturnsTheOpenResponse(t *testing.T) {
	t.Parallel()
	for _, status := range []int{200, 201, 299} {
		response, err := ladderhttp.Do(answering(status, "60"), newPost(t, secretURL))
		require.NoError(t, err)
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		assert.Equal(t, status, response.StatusCode)
		assert.Equal(t, "the body is secret", string(body))
	}
}

func TestStatusError(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]string{
		404: "ladder: https://api.invalid:8443 answered 404 Not Found",
		503: "ladder: https://api.invalid:8443 answered 503 Service Unavailable",
		521: "ladder: https://api.invalid:8443 answered 521",
	} {
		err := failureOf(t, answering(status, "60"), newPost(t, secretURL))
		require.EqualError(t, err, want)
		grouped, _ := cause.Of(err.Error(), "")
		assert.Equal(t, want, grouped, "the command and the page keep the statuses apart")

		var answer *ladderhttp.StatusError
		require.ErrorAs(t, err, &answer)
		assert.Equal(t, status, answer.StatusCode)
		assert.Equal(t, "60", answer.Header.Get("Retry-After"))
		assert.Equal(t, "the body is secret", string(answer.Body))
	}
	assert.EqualError(t, &ladderhttp.StatusError{StatusCode: 410}, "ladder: the server answered 410 Gone")
}

// An endlessBody counts what is read from it.
type endlessBody struct {
	read   int
	closed bool
}

func (b *endlessBody) Read(p []byte) (int, error) {
	b.read += len(p)
	return len(p), nil
}

func (b *endlessBody) Close() error {
	b.closed = true
	return nil
}

func TestEndlessBodyIsCutAndClosed(t *testing.T) {
	t.Parallel()
	for status, size := range map[int]int{http.StatusBadRequest: 4096, http.StatusSwitchingProtocols: 0} {
		body := new(endlessBody)
		client := clientOf(func(*http.Request) (*http.Response, error) {
			return &http.Response{StatusCode: status, Body: body}, nil
		})
		var answer *ladderhttp.StatusError
		require.ErrorAs(t, failureOf(t, client, newPost(t, secretURL)), &answer)
		assert.Len(t, answer.Body, size)
		assert.Equal(t, &endlessBody{read: size, closed: true}, body)
	}
}

func TestStatusCountsIfTheBodyIsCutOff(t *testing.T) {
	t.Parallel()
	server := rawServer(t, "HTTP/1.1 429 Slow down\r\nRetry-After: 7\r\nContent-Length: 100\r\n\r\npart")
	err := failureOf(t, server.Client(), newPost(t, server.URL))
	assert.Equal(t, unavailableFor(7*time.Second), classOf(err))
	var answer *ladderhttp.StatusError
	require.ErrorAs(t, err, &answer)
	assert.Equal(t, "part", string(answer.Body))
}

func TestFailuresReuseTheirConnection(t *testing.T) {
	t.Parallel()
	var connections atomic.Int64
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	server.Start()
	defer server.Close()
	transport := &http.Transport{MaxConnsPerHost: 1}
	defer transport.CloseIdleConnections()
	for range 10 {
		require.ErrorContains(t, failureOf(t, &http.Client{Transport: transport}, newPost(t, server.URL)), "404")
	}
	assert.Less(t, connections.Load(), int64(5), "on a busy machine, net/http can drop a few")
}

func TestNoAnswerIsUnavailable(t *testing.T) {
	t.Parallel()
	untrusted := httptest.NewUnstartedServer(http.NotFoundHandler())
	untrusted.Config.ErrorLog = log.New(io.Discard, "", 0)
	untrusted.StartTLS()
	defer untrusted.Close()
	unknownHost := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: &net.DNSError{Name: "api.invalid", Err: "no such host"}}
	}}
	for want, c := range map[string]struct {
		origin    string
		transport *http.Transport
	}{
		"dial tcp: lookup api.invalid: no such host": {"https://api.invalid", unknownHost},
		"certificate signed by unknown authority":    {untrusted.URL, &http.Transport{}},
		"EOF":                           {rawServer(t, "").URL, &http.Transport{}},
		`malformed HTTP response "…"`:   {rawServer(t, "secret\r\n").URL, &http.Transport{}},
		`malformed HTTP status code "…`: {rawServer(t, "unsupported protocol scheme secret\r\n").URL, &http.Transport{}},
	} {
		err := failureOf(t, &http.Client{Transport: c.transport}, newPost(t, c.origin+"/secret?secret"))
		assert.Equal(t, unavailableFor(0), classOf(err), want)
		assert.ErrorContains(t, err, "ladder: no answer from "+c.origin+": ")
		assert.ErrorContains(t, err, want)
	}
}

func hang(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, context.Cause(r.Context())
}

// This test is not parallel, because it replaces http.DefaultTransport.
func TestNilClientWaitsThirtySeconds(t *testing.T) {
	original := http.DefaultTransport
	defer func() { http.DefaultTransport = original }()
	http.DefaultTransport = transport(hang)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := failureOf(t, nil, newPost(t, secretURL))
		assert.Equal(t, 30*time.Second, time.Since(began))
		assert.Equal(t, unavailableFor(0), classOf(err))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		var network net.Error
		require.ErrorAs(t, err, &network)
		assert.True(t, network.Timeout())
	})
}

func TestErrorWrapsTheEndOfItsContext(t *testing.T) {
	t.Parallel()
	for _, reason := range []error{context.Canceled, errors.New("the service stops")} {
		ctx, cancel := context.WithCancelCause(t.Context())
		server := newServer(t, func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			cancel(reason)
			<-r.Context().Done()
		})
		assert.ErrorIs(t, failureOf(t, server.Client(), newPost(t, server.URL).WithContext(ctx)), reason)
	}
}

func TestTransportsErrorLosesItsURLs(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"POST " + secretURL + " failed":                       "POST https://api.invalid:8443 failed",
		`Post "https://u:secret@login.invalid/secret": EOF`:   `Post "https://login.invalid": EOF`,
		"see HTTPS://help.invalid/secret, or (ws://a/secret)": "see https://help.invalid, or (ws://a)",
		"GET " + secretURL + "secret":                         "GET https://api.invalid:8443",
		"cannot POST /secret?token=secret: gone":              "cannot POST …: gone",
		`the answer was "a \"secret\"" or "secret`:            `the answer was "…" or "…"`,
		"cannot log in: 502\nResponse: <p>secret</p>":         "cannot log in: 502",
		"dial tcp: lookup oauth2: no such host":               "dial tcp: lookup oauth2: no such host",
		`malformed header "line: oauth2: secret"`:             `malformed header "…"`,
		"net/http: read tcp [::1]:1->[::1]:2: i/o timeout":    "net/http: read tcp [::1]:1->[::1]:2: i/o timeout",
	} {
		client := clientOf(func(*http.Request) (*http.Response, error) { return nil, errors.New(text) })
		assert.EqualError(t, failureOf(t, client, newPost(t, secretURL)), "ladder: no answer from https://api.invalid:8443: "+want)
	}
}

func TestNilRequest(t *testing.T) {
	t.Parallel()
	require.EqualError(t, failureOf(t, nil, nil), "ladder: the HTTP request is nil")
}

func TestInvalidRequestIsAPlainError(t *testing.T) {
	t.Parallel()
	drain := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	http1 := newServer(t, drain)
	http2 := httptest.NewUnstartedServer(drain)
	http2.EnableHTTP2 = true
	http2.Config.MaxHeaderBytes = 1000
	http2.StartTLS()
	defer http2.Close()
	requireSuccess(t, http2.Client(), newPost(t, http2.URL)) // the client learns the limit on headers

	for _, c := range []struct {
		server *httptest.Server
		spoil  func(*http.Request)
		want   string
	}{
		{http1, func(r *http.Request) { r.URL.Scheme = "ftp" }, "unsupported protocol scheme"},
		{http1, func(r *http.Request) { r.URL = nil }, "a URL without a host: http: nil Request.URL"},
		{http1, func(r *http.Request) { r.URL.Host = "" }, "no Host in request URL"},
		{http1, func(r *http.Request) { r.RequestURI = "/secret" }, "RequestURI can't be set"},
		{http1, func(r *http.Request) { r.Method = "PO ST" }, `invalid method "PO ST"`},
		{http1, func(r *http.Request) { r.Header.Set("Token", "secret\n") }, `invalid header field value for "Token"`},
		{http1, func(r *http.Request) { r.Header.Set("To ken", "secret") }, `invalid header field name "To ken"`},
		{http1, func(r *http.Request) { r.URL.RawQuery = "secret\n" }, "control character"},
		{http1, func(r *http.Request) { r.Host = "xn--é" }, "idna: invalid label"},
		{http1, func(r *http.Request) { r.ContentLength = 1 }, "ContentLength=1 with Body length"},
		{http1, func(r *http.Request) { r.Body = nil }, "with nil Body"},
		{http1, func(r *http.Request) { r.ContentLength, r.Trailer = -1, http.Header{"Trailer": nil} }, "invalid Trailer key"},
		{http2, func(r *http.Request) { r.Host = "a b" }, "invalid Host header"},
		{http2, func(r *http.Request) { r.Header.Set("Connection", "secret") }, "invalid Connection request header"},
		{http2, func(r *http.Request) { r.ContentLength = 1 }, "request body larger"},
		{http2, func(r *http.Request) { r.Header.Set("Large", strings.Repeat("x", 10_000)) }, "header list larger"},
	} {
		request := newPost(t, c.server.URL+"/secret")
		c.spoil(request)
		err := failureOf(t, c.server.Client(), request)
		assert.ErrorContains(t, err, c.want)
		assert.ErrorContains(t, err, "ladder: can't send the request to ")
		assert.Equal(t, plain, classOf(err), c.want)
	}
}
