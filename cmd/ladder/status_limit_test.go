package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

const largeLimit = 8_000_000

// withLargeLimit returns a ladder whose queues all have a large limit, as on Amazon MQ.
func withLargeLimit(t *testing.T) journalFixture {
	t.Helper()
	flags, address := at(t)
	brokertest.UseLevels(t, address)
	flags = slices.Concat(flags, strings.Fields("--levels 1 --unit 1h"))
	s := journalFixture{T: t, flags: flags, address: address, do: succeeding(t, flags)}
	policy := brokertest.Policy{
		Pattern:    ".*",
		ApplyTo:    "queues",
		Definition: map[string]any{"max-length": largeLimit, "overflow": "reject-publish"},
	}
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(t.Context(), fixture.VHostOf(t, address), "default", policy))
	s.do("declare --consumer mailer=mail")
	return s
}

// withNearlyFull returns the flag for a management API that reports a queue at 90 % of largeLimit.
func withNearlyFull(t *testing.T, queue string) string {
	t.Helper()
	api, err := url.Parse(brokertest.For(t).Broker.ManagementURL())
	require.NoError(t, err)
	length := regexp.MustCompile(`"messages":\d+,`)
	name := fmt.Sprintf(`"name":%q`, queue)
	filled := fmt.Sprintf(`%s,"messages":%d`, name, largeLimit/10*9)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: api.Scheme, Host: api.Host})
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	proxy.ModifyResponse = func(r *http.Response) error {
		body, err := io.ReadAll(r.Body)
		err = errors.Join(err, r.Body.Close())
		text := strings.ReplaceAll(length.ReplaceAllString(string(body), ""), name, filled)
		r.Body = io.NopCloser(strings.NewReader(text))
		r.Header.Del("Content-Length")
		return err
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Accept-Encoding")
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	api.Scheme, api.Host = "http", server.Listener.Addr().String()
	return "--management-url=" + api.String()
}

func TestANearlyReachedLimitIsAProblemInTheStatus(t *testing.T) {
	t.Parallel()
	s := withLargeLimit(t)
	for queue, severity := range map[string]ops.Severity{"mailer.failed": ops.Warning, "ladder.1x1h.level-00": ops.Error} {
		r := s.awaitOutput(withNearlyFull(t, queue)+" status -o json", "At least 80 %")
		assert.Equal(t, exitNegative, r.code, queue)
		var shown statusJSON
		require.NoError(t, json.Unmarshal([]byte(r.out), &shown))
		limits := slices.DeleteFunc(shown.Problems, func(f ops.Finding) bool { return f.Code != ops.PolicyMaxLength })
		require.Len(t, limits, 1, queue)
		assert.Equal(t, severity, limits[0].Severity, queue)
		assert.Contains(t, limits[0].Problem, "It applies to "+queue+".")
	}
}

func TestALargeLimitIsANoteInTheStatus(t *testing.T) {
	t.Parallel()
	s := withLargeLimit(t)
	const note = "policy-max-length: policy default: It applies to"
	assert.Equal(t, exitNegative, s.awaitOutput("inspect", "WARNING policy-max-length").code)
	assert.Equal(t, exitNegative, s.try("verify").code)
	assert.Contains(t, s.do("status").out, "NOTE: "+note)

	var shown statusJSON
	require.NoError(t, json.Unmarshal([]byte(s.do("status mailer -o json").out), &shown))
	assert.Empty(t, shown.Problems)
	require.Len(t, shown.Notes, 1)
	assert.Contains(t, shown.Notes[0], note)

	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var watched strings.Builder
	out := io.MultiWriter(&watched, &reports{marker: note, enough: 2, cancel: cancel})
	assert.Zero(t, run(ctx, append(s.flags, "status", "--watch", "--every=100ms"), streams{strings.NewReader(""), out, io.Discard}))
	assert.Equal(t, 2, strings.Count(watched.String(), note))
	assert.NotContains(t, watched.String(), "! ")
}

func TestAPolicyThatDropsABacklogIsANoteInTheStatus(t *testing.T) {
	t.Parallel()
	s := newFindFixture(t, "--queue-type=quorum")
	policy := brokertest.Policy{Pattern: "^mailer$", ApplyTo: "queues", Definition: map[string]any{"max-length": 20}}
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(t.Context(), fixture.VHostOf(t, s.address), "platform", policy))
	for _, name := range []string{"inspect", "verify"} {
		r := s.try(name)
		assert.Equal(t, exitNegative, r.code, name)
		assert.Regexp(t, `WARNING policy-drops-messages: policy platform\s+It applies to mailer\. Its max-length is 20\.`, r.out, name)
	}
	s.do("verify --no-warnings")
	assert.Contains(t, s.do("status").out, "NOTE: policy-drops-messages: policy platform: It applies to mailer.")
}
