package ladderhttp_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWrappedErrorLosesItsURLToo(t *testing.T) {
	t.Parallel()
	client := clientOf(func(*http.Request) (*http.Response, error) { return nil, errors.New("refused") })
	var fromClient *url.Error
	require.ErrorAs(t, failureOf(t, client, newPost(t, secretURL)), &fromClient)
	assert.EqualError(t, fromClient, `Post "https://api.invalid:8443": refused`)
}

// Without "https://", the user's name stands where the scheme should, and it can be an API key.
func TestURLWithoutItsSchemeShowsNothing(t *testing.T) {
	t.Parallel()
	err := failureOf(t, nil, newPost(t, "secret:secret@api.invalid/secret"))
	assert.EqualError(t, err, `ladder: can't send the request to a URL without a host: unsupported protocol scheme "…"`)
}

// A transport prints the request's URL, another URL and a response. Each has a secret behind the
// fuzzed text, which must therefore not end a URL or a quotation too soon.
func FuzzURLsAreRemoved(f *testing.F) {
	for _, text := range []string{"", "a b", `"`, `\`, `\"`, "%zz", "@", "://", "é\xff", "\n", `value for "`, "https://b/"} {
		f.Add(text, text, text)
	}
	f.Fuzz(func(t *testing.T, user, path, query string) {
		if strings.Contains(user+path+query, "secret") {
			t.Skip("a secret could then be a host")
		}
		request := newPost(t, "https://api.invalid")
		request.URL.User = url.UserPassword(user+"secret", user+"secret")
		request.URL.Path = "/" + path + "secret"
		request.URL.RawQuery = query + "secret"
		other := *request.URL
		other.Host = "login.invalid"
		other.RawQuery = url.QueryEscape(other.RawQuery)

		for _, cause := range []error{
			fmt.Errorf("POST %s failed, and then %q: EOF", request.URL, request.URL),
			fmt.Errorf("POST %s failed, and then %q: EOF", &other, &other),
			fmt.Errorf("cannot POST %s: EOF", other.RequestURI()),
			fmt.Errorf("malformed HTTP response %q: EOF", "Cannot POST "+request.URL.RequestURI()),
		} {
			client := clientOf(func(*http.Request) (*http.Response, error) { return nil, cause })
			err := failureOf(t, client, request)
			assert.Regexp(t, `^ladder: no answer from https://api\.invalid: .*: EOF$`, err.Error())
			assert.ErrorIs(t, err, cause)
		}
	})
}
