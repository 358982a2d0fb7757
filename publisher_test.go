package ladder_test

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestPublisherConfigRefuses(t *testing.T) {
	t.Parallel()
	l := small(t)
	const good = "amqp://localhost"
	for name, c := range map[string]struct {
		config ladder.PublisherConfig
		text   string
	}{
		"no URL":                   {ladder.PublisherConfig{}, "Connection nil"},
		"a malformed URL":          {ladder.PublisherConfig{Connection: connectionTo(good, "amqp://user:se#cret@host")}, "URLs[1]"},
		"another scheme":           {ladder.PublisherConfig{Connection: connectionTo("http://user:secret@host")}, "URLs[0]"},
		"a negative Timeout":       {ladder.PublisherConfig{Connection: connectionTo(good), Timeout: -1}, "Timeout"},
		"a negative size":          {ladder.PublisherConfig{Connection: connectionTo(good), MaxMessageBytes: -1}, "MaxMessageBytes -1"},
		"a password with a slash":  {ladder.PublisherConfig{Connection: connectionTo("amqp://user:123/secret@host")}, "URLs[0]"},
		"no heartbeat":             {ladder.PublisherConfig{Connection: connectionTo(good + "?heartbeat=0")}, "heartbeat"},
		"a short heartbeat":        {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, Heartbeat: time.Millisecond}}, "Heartbeat"},
		"a negative dial timeout":  {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, DialTimeout: -1}}, "DialTimeout"},
		"a negative write timeout": {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, WriteTimeout: -1}}, "WriteTimeout"},
		"a negative setup timeout": {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, SetupTimeout: -1}}, "SetupTimeout"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := ladder.NewPublisher(l, c.config)
			require.ErrorIs(t, err, ladder.ErrInvalidConfig)
			assert.ErrorContains(t, err, c.text)
			assert.NotContains(t, err.Error(), "cret")
		})
	}
}

type panickingHandler struct{ slog.Handler }

func (panickingHandler) Enabled(context.Context, slog.Level) bool { panic("a logger's panic") }

// TestPanickingLogger uses a logger that panics. The publisher logs in a separate goroutine, where
// a panic would end the process.
func TestPanickingLogger(t *testing.T) {
	t.Parallel()
	p, err := ladder.NewPublisher(small(t), ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{"amqp://127.0.0.1:1"}, Logger: slog.New(panickingHandler{})}})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.ErrorIs(t, p.Ping(ctx), ladder.ErrNotConnected)
	require.NoError(t, p.Close(t.Context()))
}

// TestNothingListens checks that a refused TCP connection is not taken for a refusal by the broker.
func TestNothingListens(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	// It accepts connections and never answers.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	p, err := ladder.NewPublisher(small(t), ladder.PublisherConfig{Connection: connectionTo("amqp://guest:topsecret@" + listener.Addr().String())})
	require.NoError(t, err)
	err = p.Ping(ctx)
	require.NoError(t, p.Close(t.Context()))
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	assert.NotErrorIs(t, err, ladder.ErrAccessRefused)
	assert.NotContains(t, err.Error(), "topsecret")
}
