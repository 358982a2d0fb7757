package ladderui

import (
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// A logBuffer collects a log that several goroutines write.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// newLoggedHandler returns a read-only page and its operator's log. The operator's broker closes
// each connection at once.
func newLoggedHandler(t *testing.T, config Config) (*handler, *logBuffer) {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_ = conn.Close()
		}
	}()
	log := new(logBuffer)
	rabbit := &ladder.Connection{
		URLs:   []string{"amqp://" + listener.Addr().String()},
		Logger: slog.New(slog.NewTextHandler(log, nil)),
	}
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	config.ReadOnly = true
	if config.Authorize == nil {
		config.Authorize = func(*http.Request) bool { return true }
	}
	config.Operator, err = ops.New(ops.Config{Ladder: l, Connection: rabbit})
	require.NoError(t, err)
	t.Cleanup(config.Operator.Close)
	h, err := newHandler(config)
	require.NoError(t, err)
	t.Cleanup(h.background.stop)
	return h, log
}

func newGet(t *testing.T, address string) *http.Request {
	t.Helper()
	return httptest.NewRequestWithContext(t.Context(), http.MethodGet, address, nil)
}
