package management_test

import (
	"context"
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func newClient(tb testing.TB, address string) *management.Client {
	tb.Helper()
	c, err := management.New(management.Config{URL: address})
	require.NoError(tb, err)
	tb.Cleanup(c.Close)
	return c
}

func TestCoursesCountEveryWayToSettle(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"page_count": 1, "items": [{"name": "orders", "message_stats": {"deliver": 3, "ack": 1,
			"ack_details": {"samples": [{"timestamp": 5000, "sample": 1}]},
			"deliver_no_ack_details": {"samples": [{"timestamp": 5000, "sample": 10}]},
			"get_no_ack_details": {"samples": [{"timestamp": 5000, "sample": 100}]}}}]}`))
	}))
	t.Cleanup(server.Close)
	courses, err := newClient(t, server.URL).Courses(testwait.Context(t), "/", "orders", time.Minute, time.Minute)
	require.NoError(t, err)
	assert.Equal(t, []management.Course{{Name: "orders", Settled: []management.Point{{At: 5000, N: 111}}, Unsettled: 2}}, courses)
}

func TestURLsThatCannotBe(t *testing.T) {
	t.Parallel()
	for _, address := range []string{"", "localhost:15672", "amqp://localhost", "http://", "http://user:se%cret@host:15672", "://"} {
		_, err := management.New(management.Config{URL: address})
		require.Error(t, err, address)
		assert.NotContains(t, err.Error(), "cret")
	}
}

func TestAnAPIThatDoesNotAnswer(t *testing.T) {
	t.Parallel()
	answers := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/api/overview" {
			select {
			case <-answers:
			case <-r.Context().Done():
			}
			return
		}
		_, _ = w.Write([]byte("<html>I am a proxy</html>"))
	}))
	t.Cleanup(server.Close)
	t.Cleanup(func() { close(answers) })
	c, err := management.New(management.Config{URL: server.URL, Timeout: 50 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	_, err = c.Overview(testwait.Context(t))
	require.ErrorIs(t, err, management.ErrUnreachable)
	require.ErrorContains(t, err, "no answer within 50ms")
	_, err = newClient(t, server.URL).FeatureFlags(testwait.Context(t))
	require.ErrorIs(t, err, management.ErrUnreachable)
	require.ErrorContains(t, err, "not RabbitMQ's")

	ctx, cancel := context.WithCancel(testwait.Context(t))
	cancel()
	_, err = c.Overview(ctx)
	require.ErrorIs(t, err, context.Canceled)

	closed := newClient(t, "http://127.0.0.1:1")
	_, err = closed.Overview(testwait.Context(t))
	require.ErrorIs(t, err, management.ErrUnreachable)
}

// An operation makes dozens of requests. It must not wait for each to time out.
func TestAnAPIThatDoesNotAnswerIsAskedOnce(t *testing.T) {
	t.Parallel()
	var asked atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		_, _ = w.Write([]byte("{")) // it stops in the middle
		assert.NoError(t, http.NewResponseController(w).Flush())
		<-r.Context().Done()
	}))
	t.Cleanup(server.Close)
	c, err := management.New(management.Config{URL: server.URL, Timeout: time.Second})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	const requests = 20
	for range requests {
		_, err = c.Overview(testwait.Context(t))
		require.ErrorIs(t, err, management.ErrUnreachable)
		require.ErrorContains(t, err, "no answer within 1s")
	}
	assert.Less(t, asked.Load(), int64(requests))
}

func TestEmptyDefinitions(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"{}", "[]", `""`, "null"} {
		var d management.Definition
		require.NoError(t, d.UnmarshalJSON([]byte(text)))
		assert.Empty(t, d)
	}
	var d management.Definition
	require.Error(t, d.UnmarshalJSON([]byte("7")))
}

// A redirect could send the password in plain text.
func TestRedirectionsAreNotFollowed(t *testing.T) {
	t.Parallel()
	var followed atomic.Bool
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		followed.Store(true)
		_, _ = w.Write([]byte("{}"))
	}))
	t.Cleanup(other.Close)
	server := httptest.NewServer(http.RedirectHandler(other.URL+"/secret", http.StatusFound))
	t.Cleanup(server.Close)
	c := newClient(t, server.URL)
	_, err := c.Overview(testwait.Context(t))
	require.ErrorContains(t, err, "302 Found: it redirects to "+other.URL+",")
	require.Error(t, c.DeletePolicy(testwait.Context(t), "/", "p"))
	assert.False(t, followed.Load())
}

func TestCertificatesNeedHTTPS(t *testing.T) {
	t.Parallel()
	_, err := management.New(management.Config{URL: "http://user:secret@localhost", TLS: new(tls.Config)})
	require.ErrorContains(t, err, "use https")
	assert.NotContains(t, err.Error(), "secret")
}

func TestNewNamesWhatIsAroundTheURL(t *testing.T) {
	t.Parallel()
	const url = "http://shop:secret@localhost:15672"
	for given, want := range map[string]string{`"` + url + `"`: "has quotes", url + "\n": "has a line break"} {
		_, err := management.New(management.Config{URL: given})
		require.ErrorContains(t, err, want)
		assert.NotContains(t, err.Error(), "secret")
	}
}
