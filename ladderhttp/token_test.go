package ladderhttp_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// The tests with the real oauth2 are in internal/test/docs/libraries. The issuer's response has the
// fuzzed text, and a secret that is no code.
func FuzzIssuersResponseIsRemoved(f *testing.F) {
	for _, text := range []string{"", "<p>", "\n", `"`, `{"error": "`, `{"error": "invalid_grant", "hint": "`, ": oauth2: "} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if strings.Contains(text, "secret") {
			t.Skip("a secret could then be a code")
		}
		response := text + "secret7" + text
		for _, cause := range []error{
			fmt.Errorf("oauth2: %q %q", response, response),
			fmt.Errorf("oauth2: %q %q", "invalid_grant", response),
			errors.New("oauth2: cannot fetch token: 502 secret\nResponse: " + response),
			fmt.Errorf("sign the request: %w", errors.New("oauth2/example: status code 400: "+response)),
		} {
			client := clientOf(func(*http.Request) (*http.Response, error) { return nil, cause })
			err := failureOf(t, client, newPost(t, secretURL))
			assert.Regexp(t, `^ladder: no token for https://api\.invalid:8443: the issuer answered [\w -]+$`, err.Error())
			assert.Equal(t, unavailableFor(0), classOf(err))
			assert.ErrorIs(t, err, cause)
		}
	})
}
