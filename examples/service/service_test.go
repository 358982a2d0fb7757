package main

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) { //nolint:paralleltest // it redirects the log
	logged := brokertest.Logged(t)
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	address := free.Addr().String()
	require.NoError(t, free.Close())
	url := brokertest.VHost(t)
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, url, address) }()
	require.Eventually(t, func() bool {
		answer, err := http.Get("http://" + address + "/ready")
		if err != nil {
			return false
		}
		defer answer.Body.Close()
		return answer.StatusCode == http.StatusOK
	}, time.Minute, 50*time.Millisecond)

	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
	require.NoError(t, err)
	message, err := ladder.JSONMessage(order{Number: 7})
	require.NoError(t, err)
	answer, err := http.Post("http://"+address+"/orders", "application/json", bytes.NewReader(message.Body))
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	require.Equal(t, http.StatusOK, answer.StatusCode)
	require.NoError(t, publisher.PublishDelayed(ctx, "order.cancelled", time.Second, message))
	logged.WaitFor(t, "order 7 is shipped")
	logged.WaitFor(t, "order 7, attempt 2")
	require.NoError(t, publisher.Publish(ctx, "order.review", message))
	require.NoError(t, publisher.Close(ctx))
	logged.WaitFor(t, "order 7: how did you like it?")
	stop()
	assert.NoError(t, <-ended)
}
