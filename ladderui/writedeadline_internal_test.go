package ladderui

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/ops"
)

// A pipeListener accepts connections in memory, which work with a virtual clock.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if conn, isOpen := <-l; isOpen {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error {
	close(l)
	return nil
}

func (pipeListener) Addr() net.Addr { return new(net.UnixAddr) }

func (l pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	l <- server
	return client, nil
}

// A serveFunc starts a server with a WriteTimeout of two seconds, and returns its client.
type serveFunc func(http.Handler) *http.Client

// overEachProtocol runs a test on a virtual clock, once with HTTP/1.1 and once with HTTP/2.
func overEachProtocol(t *testing.T, test func(*testing.T, serveFunc)) {
	t.Helper()
	for name, isHTTP2 := range map[string]bool{"HTTP1": false, "HTTP2": true} {
		protocols := new(http.Protocols)
		protocols.SetHTTP1(!isHTTP2)
		protocols.SetUnencryptedHTTP2(isHTTP2)
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				test(t, func(handler http.Handler) *http.Client {
					listener := make(pipeListener)
					server := &http.Server{
						Handler:           handler,
						Protocols:         protocols,
						ReadHeaderTimeout: time.Minute,
						WriteTimeout:      2 * time.Second,
					}
					go func() { _ = server.Serve(listener) }()
					t.Cleanup(func() { _ = server.Close() })
					return &http.Client{Transport: &http.Transport{Protocols: protocols, DialContext: listener.dial}}
				})
			})
		})
	}
}

func TestAnActionOutlastsTheWriteTimeoutOfTheServer(t *testing.T) {
	t.Parallel()
	overEachProtocol(t, func(t *testing.T, serve serveFunc) {
		t.Helper()
		l, err := ladder.New(ladder.Config{})
		require.NoError(t, err)
		rabbit := &ladder.Connection{URLs: []string{"amqp://broker.invalid"}, DialTimeout: 5 * time.Minute}
		inside.Of(l).SetDial(rabbit, func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, assert.AnError
		})
		operator, err := ops.New(ops.Config{Ladder: l, Connection: rabbit})
		require.NoError(t, err)
		defer operator.Close()
		page, err := New(Config{Operator: operator, Authorize: func(*http.Request) bool { return true }})
		require.NoError(t, err)
		defer Stop(page)

		response, err := serve(page).PostForm("http://page.invalid/", url.Values{"do": {"pause mailer"}})
		require.NoError(t, err)
		defer func() { _ = response.Body.Close() }()
		answer, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		assert.Regexp(t, `(?s)role="alert".*broker\.invalid.*id="news"`, string(answer))
	})
}

func TestAnAnswerCanPauseBetweenItsParts(t *testing.T) {
	t.Parallel()
	overEachProtocol(t, func(t *testing.T, serve serveFunc) {
		t.Helper()
		client := serve(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w, finish := limitEachWrite(w)
			defer finish()
			_, _ = io.WriteString(w, "Searching. ")
			assert.NoError(t, http.NewResponseController(w).Flush())
			time.Sleep(time.Hour)
			_, _ = io.WriteString(w, "Found.")
		}))
		response, err := client.Get("http://page.invalid/")
		require.NoError(t, err)
		defer func() { _ = response.Body.Close() }()
		answer, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		assert.Equal(t, "Searching. Found.", string(answer))
	})
}

func TestAStalledBrowserBlocksAWriteForOnlyAMinute(t *testing.T) {
	t.Parallel()
	overEachProtocol(t, func(t *testing.T, serve serveFunc) {
		t.Helper()
		blocked := make(chan time.Duration, 1)
		client := serve(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w, finish := limitEachWrite(w)
			defer finish()
			began := time.Now()
			for err := error(nil); err == nil; err = http.NewResponseController(w).Flush() {
				_, _ = w.Write(make([]byte, 1000))
			}
			blocked <- time.Since(began)
		}))
		response, err := client.Get("http://page.invalid/")
		require.NoError(t, err)
		defer func() { _ = response.Body.Close() }()
		assert.Equal(t, time.Minute, <-blocked)
	})
}
