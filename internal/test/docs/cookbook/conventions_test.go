package cookbook

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderhttp"
)

// check returns the handler's result for an API with conventions of its own.
func check(response *http.Response, err error) error {
	if answer, ok := errors.AsType[*ladderhttp.StatusError](err); ok {
		if answer.StatusCode == http.StatusForbidden && bytes.Contains(answer.Body, []byte("quota")) {
			return ladder.UnavailableFor(answer, time.Minute)
		}
		if answer.StatusCode == http.StatusTooManyRequests {
			wait, _ := time.ParseDuration(answer.Header.Get("Retry-After") + "ms")
			return ladder.UnavailableFor(answer, max(wait, time.Second))
		}
	}
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	var result struct{ Error string }
	if err := json.NewDecoder(response.Body).Decode(&result); err != nil {
		return fmt.Errorf("read the API's result: %w", err)
	}
	if result.Error != "" {
		return fmt.Errorf("the API has refused: %.100q", result.Error)
	}
	return nil
}

func TestConventionsOfAnAPI(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		status           int
		retryAfter, body string
		text             string        // of the error, or "" if there is none
		wait             time.Duration // 0 unless the consumer holds back
	}{
		"success":          {status: 200, body: `{"ok": true}`},
		"error with a 200": {status: 200, body: `{"ok": false, "error": "token_revoked"}`, text: "token_revoked"},
		"page with a 200":  {status: 200, body: "<p>", text: "read the API's result"},
		"quota with a 403": {status: 403, body: "daily quota exceeded", text: "403", wait: time.Minute},
		"other 403":        {status: 403, body: "not your order", text: "403"},
		"milliseconds":     {status: 429, retryAfter: "2500", text: "429", wait: 2500 * time.Millisecond},
		"no wait":          {status: 429, text: "429", wait: time.Second},
		"outage":           {status: 503, retryAfter: "7", text: "503", wait: 7 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Retry-After", c.retryAfter)
				w.WriteHeader(c.status)
				_, _ = io.WriteString(w, c.body)
			}))
			defer api.Close()
			request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, api.URL, http.NoBody)
			require.NoError(t, err)

			err = check(ladderhttp.Do(newClient(), request)) //nolint:bodyclose // check closes it
			if c.text == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.text)
			wait, unavailable := ladder.AsUnavailable(err)
			assert.Equal(t, c.wait, wait)
			assert.Equal(t, c.wait > 0, unavailable)
		})
	}
}
