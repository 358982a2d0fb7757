package ladderhttp_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderhttp"
)

// In these tests, the word "secret" marks all that an error must not show.
const secretURL = "https://secret:secret@api.invalid:8443/secret?token=secret#secret"

// A class is what an error tells the consumer.
type class struct {
	permanent, unavailable bool
	wait                   time.Duration
}

var plain class

func unavailableFor(wait time.Duration) class { return class{unavailable: true, wait: wait} }

func classOf(err error) class {
	wait, unavailable := ladder.AsUnavailable(err)
	_, retried := ladder.AsUnavailable(ladder.Unavailable(err)) // false only for a Permanent error
	return class{permanent: !retried, unavailable: unavailable, wait: wait}
}

// failureOf returns the error of a request that must fail, and checks the rules for all errors.
func failureOf(t *testing.T, client *http.Client, request *http.Request) error {
	t.Helper()
	response, err := ladderhttp.Do(client, request) //nolint:bodyclose // there is no response
	require.Error(t, err)
	require.Nil(t, response)
	assert.Regexp(t, "^ladder: ", err.Error())
	assert.NotContains(t, err.Error(), "secret")
	return err
}

func requireSuccess(t *testing.T, client *http.Client, request *http.Request) {
	t.Helper()
	response, err := ladderhttp.Do(client, request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
}

func newRequest(t *testing.T, method, url string) *http.Request {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader("payment"))
	require.NoError(t, err)
	return request
}

func newPost(t *testing.T, url string) *http.Request {
	t.Helper()
	return newRequest(t, http.MethodPost, url)
}

// A transport is a server in memory.
type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func clientOf(f transport) *http.Client { return &http.Client{Transport: f} }

// answering returns a client that always gets this status. retryAfter can be "".
func answering(status int, retryAfter string) *http.Client {
	return clientOf(func(*http.Request) (*http.Response, error) {
		header := http.Header{}
		if retryAfter != "" {
			header.Set("Retry-After", retryAfter)
		}
		body := io.NopCloser(strings.NewReader("the body is secret"))
		return &http.Response{StatusCode: status, Status: "secret", Header: header, Body: body}, nil
	})
}

func newServer(t *testing.T, handler http.HandlerFunc) *httptest.Server {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server
}

// rawServer answers each request with these bytes, and then closes the connection.
func rawServer(t *testing.T, answer string) *httptest.Server {
	t.Helper()
	return newServer(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		connection, _, err := http.NewResponseController(w).Hijack()
		if assert.NoError(t, err) {
			_, err = io.WriteString(connection, answer)
			assert.NoError(t, errors.Join(err, connection.Close()))
		}
	})
}
