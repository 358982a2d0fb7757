package ladderhttp_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ladderhttp"
)

// redirecting returns a server whose path /in redirects to location, and counts the other requests.
func redirecting(t *testing.T, status int, location string) (*httptest.Server, *atomic.Int64) {
	t.Helper()
	followed := new(atomic.Int64)
	return newServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/in" {
			followed.Add(1)
			return
		}
		w.Header().Set("Location", location)
		w.WriteHeader(status)
	}), followed
}

func TestOnlyGetAndHeadFollowRedirects(t *testing.T) {
	t.Parallel()
	for _, status := range []int{301, 302, 303, 307, 308} {
		server, followed := redirecting(t, status, "/login?secret")
		client := server.Client()
		for _, method := range []string{"POST", "PUT", "PATCH", "DELETE", "OPTIONS"} {
			err := failureOf(t, client, newRequest(t, method, server.URL+"/in"))
			var answer *ladderhttp.StatusError
			require.ErrorAs(t, err, &answer)
			assert.Equal(t, status, answer.StatusCode)
			assert.Equal(t, plain, classOf(err))
		}
		assert.Zero(t, followed.Load())
		assert.Nil(t, client.CheckRedirect, "the caller's client is unchanged")

		for _, method := range []string{"GET", "HEAD", ""} {
			request := newRequest(t, "GET", server.URL+"/in")
			request.Method = method
			requireSuccess(t, client, request)
		}
		assert.EqualValues(t, 3, followed.Load())
	}
}

func TestCheckRedirectDecides(t *testing.T) {
	t.Parallel()
	server, followed := redirecting(t, http.StatusTemporaryRedirect, "/secret?secret")
	checking := func(check func(next *http.Request) error) *http.Client {
		return &http.Client{
			Transport:     server.Client().Transport,
			CheckRedirect: func(next *http.Request, _ []*http.Request) error { return check(next) },
		}
	}
	requireSuccess(t, checking(func(*http.Request) error { return nil }), newPost(t, server.URL+"/in"))
	assert.EqualValues(t, 1, followed.Load())

	err := failureOf(t, checking(func(*http.Request) error { return http.ErrUseLastResponse }), newRequest(t, "GET", server.URL+"/in"))
	require.EqualError(t, err, "ladder: "+server.URL+" answered 307 Temporary Redirect")

	refusal := errors.New("not allowed")
	err = failureOf(t, checking(func(next *http.Request) error { return fmt.Errorf("%s: %w", next.URL, refusal) }), newPost(t, server.URL+"/in"))
	require.EqualError(t, err, "ladder: can't follow a redirect of "+server.URL+": "+server.URL+": not allowed")
	require.ErrorIs(t, err, refusal)
	assert.Equal(t, plain, classOf(err))
}

func TestBadRedirectsHoldNothingBack(t *testing.T) {
	t.Parallel()
	for location, want := range map[string]string{
		"/in?secret":            "answered 302 Found",
		"secret%zz":             "can't follow a redirect of",
		"ftp://host/secret":     "ftp://host: unsupported protocol scheme",
		"http://[secret/secret": "failed to parse Location header",
	} {
		server, _ := redirecting(t, http.StatusFound, location)
		err := failureOf(t, server.Client(), newRequest(t, "GET", server.URL+"/in"))
		require.ErrorContains(t, err, want)
		assert.Equal(t, plain, classOf(err))
		assert.Equal(t, plain, classOf(failureOf(t, server.Client(), newPost(t, server.URL+"/in"))))
	}
}

func TestErrorNamesTheServerAfterARedirect(t *testing.T) {
	t.Parallel()
	for _, answer := range []string{"", "HTTP/1.1 503 Down\r\nConnection: close\r\n\r\n"} {
		second := rawServer(t, answer)
		first, _ := redirecting(t, http.StatusFound, second.URL+"/secret")
		err := failureOf(t, first.Client(), newRequest(t, "GET", first.URL+"/in"))
		require.ErrorContains(t, err, second.URL)
		assert.Equal(t, unavailableFor(0), classOf(err))
	}
}

// chain returns a server that answers the path /307/302/200 with these statuses, one at a time.
func chain(t *testing.T) *httptest.Server {
	t.Helper()
	return newServer(t, func(w http.ResponseWriter, r *http.Request) {
		first, rest, _ := strings.Cut(r.URL.Path[1:], "/")
		status, err := strconv.Atoi(first)
		assert.NoError(t, err)
		w.Header().Set("Location", "/"+rest)
		w.WriteHeader(status)
	})
}

func TestTransportThatFollowsRedirects(t *testing.T) {
	t.Parallel()
	server := chain(t)
	client := clientOf(server.Client().Do)
	for path, want := range map[string]int{"/302/200": 302, "/302/503": 302, "/303/307/301/200": 303, "/307/301/200": 301} {
		err := failureOf(t, client, newPost(t, server.URL+path))
		var answer *ladderhttp.StatusError
		require.ErrorAs(t, err, &answer, path)
		assert.Equal(t, want, answer.StatusCode, path)
		assert.NotEmpty(t, answer.Header.Get("Location"), path)
		assert.Equal(t, plain, classOf(err), path)
	}

	requireSuccess(t, client, newPost(t, server.URL+"/307/308/200")) // the payment has arrived
	for _, method := range []string{"GET", "HEAD", ""} {
		request := newRequest(t, "GET", server.URL+"/303/200")
		request.Method = method
		requireSuccess(t, client, request)
	}
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return nil }
	requireSuccess(t, client, newPost(t, server.URL+"/303/200"))
}

// Some APIs take a PATCH only as a POST with a header.
func TestTransportMayChangeTheMethodItself(t *testing.T) {
	t.Parallel()
	server := chain(t)
	client := clientOf(func(r *http.Request) (*http.Response, error) {
		r = r.Clone(r.Context())
		r.Method = http.MethodPost
		return server.Client().Do(r)
	})
	for _, path := range []string{"/200", "/307/200"} {
		requireSuccess(t, client, newRequest(t, "PATCH", server.URL+path))
	}
}

// A clone of a response's request still points to the redirect that has led to that response.
func TestRequestClonedFromARedirectedOne(t *testing.T) {
	t.Parallel()
	server := chain(t)
	for name, client := range map[string]*http.Client{"plain": server.Client(), "follows by itself": clientOf(server.Client().Do)} {
		found, err := ladderhttp.Do(client, newRequest(t, "HEAD", server.URL+"/302/204"))
		require.NoError(t, err, name)
		require.NoError(t, found.Body.Close())
		put := found.Request.Clone(t.Context())
		put.Method = http.MethodPut
		requireSuccess(t, client, put)

		put.URL.Path = "/303/200"
		var answer *ladderhttp.StatusError
		require.ErrorAs(t, failureOf(t, client, put), &answer, name)
		assert.Equal(t, http.StatusSeeOther, answer.StatusCode, name)
	}
}
