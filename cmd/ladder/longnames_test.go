package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

// A queue's name can have 255 bytes, although its failed queue has a suffix.
func TestLongNamesOfQueues(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ queue, declaredBy string }{
		{strings.Repeat("q", 248), "consumer"},
		{strings.Repeat("q", 249), "definitions"},
		{strings.Repeat("q", 255), "another program"},
		{strings.Repeat("é", 124), "declare"},
		{strings.Repeat("é", 127) + "q", "consumer"},
		{strings.Repeat("€", 85), "declare"},
		{"q" + strings.Repeat("é", 127), "another program"},
		{strings.Repeat("é", 127), "another program"},
		{strings.Repeat("é", 124), "definitions"},
	} {
		t.Run(fmt.Sprint(len(c.queue), " bytes by ", c.declaredBy), func(t *testing.T) {
			t.Parallel()
			lifeOfAQueue(t, c.queue, c.declaredBy)
		})
	}
}

func lifeOfAQueue(t *testing.T, queue, declaredBy string) {
	t.Helper()
	flags, address := at(t)
	try := func(arguments ...string) ran {
		return command(t, slices.Concat(flags, []string{"--levels", "1"}, arguments)...)
	}
	do := func(arguments ...string) string {
		t.Helper()
		r := try(arguments...)
		require.Equal(t, exitOK, r.code, "%s: %s", arguments[0], r.out+r.err)
		return r.out
	}
	broker := brokertest.For(t).Broker
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	l, err := ladder.New(ladder.Config{Levels: 1, Unit: 100 * time.Millisecond})
	require.NoError(t, err)
	switch declaredBy {
	case "definitions":
		require.NoError(t, broker.ImportDefinitions(t.Context(), []byte(do("definitions", "--vhost", uri.Vhost, "--consumer", queue))))
	case "another program":
		_, err := channel(t, address).QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
		fallthrough
	case "declare":
		do("declare", "--consumer", queue)
	}

	p := strings.Fields(do("permissions", "consumer", "--queue", queue))
	require.NoError(t, broker.AddUser(t.Context(), uri.Vhost, "password", uri.Vhost, p[1], p[3], p[5]))
	t.Cleanup(func() { _ = broker.DeleteUser(context.WithoutCancel(t.Context()), uri.Vhost) })
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Queue: queue, Destinations: []string{"work"}, Retry: ladder.FixedSteps{100 * time.Millisecond},
		Connection: brokertest.Steered(&ladder.Connection{
			URLs: []string{broker.UserURL(uri.Vhost, "password", uri.Vhost)}, SetupTimeout: limit, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		}),
	})
	require.NoError(t, err)
	var calls atomic.Int64
	ctx, stop := context.WithTimeout(t.Context(), limit)
	ended := make(chan error, 1)
	go func() {
		defer close(ended)
		ended <- consumer.Run(ctx, func(context.Context, *ladder.Delivery) error {
			if calls.Add(1) <= 2 {
				return errors.New("out of paper")
			}
			return nil
		})
	}()
	defer func() { stop(); assert.NoError(t, <-ended) }()
	select {
	case <-consumer.Ready():
	case err := <-ended:
		require.FailNow(t, "the consumer has ended", err)
	}

	do("publish", "work", "100ms", "--body", "x")
	eventually(t, func() bool { return strings.Contains(do("failed", "list", queue), "out of paper") })
	eventually(t, func() bool { return strings.Contains(try("inspect").out, "failed-not-empty") })
	report := try("inspect").out
	assert.NotContains(t, report, "There is no queue")
	assert.Regexp(t, `failed\s+list\s+'?`+queue, report)

	o, err := ops.New(ops.Config{Ladder: l, Connection: brokertest.Steered(&ladder.Connection{URLs: []string{address}}), ManagementURL: broker.ManagementURL()})
	require.NoError(t, err)
	defer o.Close()
	page, err := ladderui.New(ladderui.Config{Operator: o, Authorize: func(*http.Request) bool { return true }, ReadOnly: true})
	require.NoError(t, err)
	answer := httptest.NewRecorder()
	page.ServeHTTP(answer, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost/", http.NoBody))
	text, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	assert.Contains(t, string(text), url.QueryEscape(ladder.FailedQueue(queue)))
	assert.Contains(t, string(text), "out of paper")

	do("isolate", queue)
	eventually(t, func() bool { return strings.Contains(do("failed", "replay", queue), "replayed 1,") })
	eventually(t, func() bool { return calls.Load() >= 3 })
	do("pause", queue, "--wait", limit.String())
	assert.Contains(t, try("inspect").out, "queue-paused: queue "+queue)
	do("resume", queue)
}
