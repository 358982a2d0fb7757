package ladder_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/middleware"
)

func TestConsumerConfigRefuses(t *testing.T) {
	t.Parallel()
	l := small(t)
	const url = "amqp://localhost"
	for name, c := range map[string]struct {
		config ladder.ConsumerConfig
		text   string
	}{
		"no connection":              {ladder.ConsumerConfig{Queue: "q"}, "Connection nil"},
		"no URL":                     {ladder.ConsumerConfig{Connection: &ladder.Connection{}, Queue: "q"}, "URLs"},
		"no queue":                   {ladder.ConsumerConfig{Connection: connectionTo(url)}, "Queue"},
		"a long queue":               {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: strings.Repeat("q", 256)}, "Queue"},
		"a queue of two lines":       {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "a\nb"}, "control characters"},
		"a queue not in UTF-8":       {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "\xff"}, "UTF-8"},
		"an argument AMQP lacks":     {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{"x-expires": time.Hour}}, "x-expires"},
		"an argument's long name":    {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{strings.Repeat("k", 300): 1}}, "300 bytes"},
		"arguments over a frame":     {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{"x": strings.Repeat("y", 200_000)}}, "at most 3072"},
		"another queue type":         {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{"x-queue-type": "stream"}}, "x-queue-type"},
		"negative concurrency":       {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Concurrency: -1}, "Concurrency -1"},
		"a huge prefetch":            {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Prefetch: 65536}, "Prefetch 65536"},
		"prefetch below concurrency": {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Concurrency: 8, Prefetch: 7}, "Prefetch 7: must be 8 to 65535"},
		"a negative prefetch":        {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Prefetch: -1}, "Prefetch -1"},
		"a negative handler timeout": {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", HandlerTimeout: -1}, "HandlerTimeout"},
		"a negative age":             {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", MaxAge: -1}, "MaxAge -1ns"},
		"a negative rate":            {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", RateLimit: ladder.Rate{Messages: -1}}, "RateLimit.Messages -1"},
		"a limit without keys":       {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", KeyLimit: func(string) ladder.Limit { return ladder.Limit{} }}, "KeyLimit needs a Key"},
		"a rate without a unit":      {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", RateLimit: ladder.Rate{Messages: 1, Per: 60}}, "RateLimit.Per 60ns"},
		"a negative timeout":         {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", ShutdownTimeout: -1}, "ShutdownTimeout"},
		"a bad destination":          {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Destinations: []string{"a.*"}}, "Destinations"},
		"passive with bindings":      {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Passive: true, Destinations: []string{"a"}}, "Passive"},
		"passive with arguments":     {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Passive: true, QueueArguments: map[string]any{"x": 1}}, "Passive"},
		"a huge concurrency":         {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Concurrency: 1 << 20}, "Concurrency 1048576"},
		"an empty URL":               {ladder.ConsumerConfig{Connection: connectionTo(""), Queue: "q"}, "URLs[0] is empty"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := ladder.NewConsumer(l, c.config)
			require.ErrorIs(t, err, ladder.ErrInvalidConfig)
			assert.ErrorContains(t, err, c.text)
		})
	}
}

// TestNothingGiven passes nil and zero values for required arguments.
func TestNothingGiven(t *testing.T) {
	t.Parallel()
	l := small(t)
	for _, none := range []*ladder.Ladder{nil, {}} {
		_, err := ladder.NewConsumer(none, ladder.ConsumerConfig{Connection: connectionTo("amqp://localhost"), Queue: "q"})
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, "ladder is nil")
		_, err = ladder.NewPublisher(none, ladder.PublisherConfig{Connection: connectionTo("amqp://localhost")})
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, "ladder is nil")
	}
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connectionTo("amqp://localhost"), Queue: "q"})
	require.NoError(t, err)
	require.ErrorContains(t, c.Run(testwait.Context(t), nil), "handler is nil")
	require.ErrorContains(t, c.Healthy(), "is new")
	for name, call := range map[string]func() error{
		"Declare": func() error { return l.Declare(testwait.Context(t), nil) },
		"Bind":    func() error { return l.Bind(testwait.Context(t), nil, "q", "a") },
		"Unbind":  func() error { return l.Unbind(testwait.Context(t), nil, "q", "a") },
		"Remove":  func() error { return l.Remove(testwait.Context(t), nil) },
	} {
		assert.ErrorContains(t, call(), "channel is nil", name)
	}
	assert.Panics(t, func() { middleware.Deduplicate(nil, nil) })
}

// The line must not wait for a connection, because a consumer that cannot connect needs it most.
func TestConsumerLogsItsStart(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	l, connection := small(t), connectionTo("amqp://127.0.0.1:1")
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:   connection,
		Queue:        "shop",
		Destinations: []string{"reminder", "refund"},
		Bindings:     []ladder.ExchangeBinding{{Exchange: "events", Key: "order.#"}},
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.Error(t, c.Run(ctx, ladder.Mux{}.Handle))
	assert.Contains(t, log.String(), `INFO msg="ladder: consumer starts" ladder=`+l.String()+` queue=shop destinations="[reminder refund]" bindings="[order.# on exchange events]"`)
}
