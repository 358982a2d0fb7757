package main

import (
	"bytes"
	"context"
	"encoding/json"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// The worker's queue gets a valid call of the task when it is due.
func TestRun(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // an error here does not matter
	ch, err := conn.Channel()
	require.NoError(t, err)
	l, err := ladder.Celery(ladder.CeleryConfig{})
	require.NoError(t, err)
	require.NoError(t, l.Declare(t.Context(), ch))
	// Declare and bind the queue like a worker with tasks.py.
	require.NoError(t, ch.ExchangeDeclare("greetings", "topic", true, false, false, false, nil))
	_, err = ch.QueueDeclare("greetings", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	require.NoError(t, ch.ExchangeBind("greetings", "#.greetings", "celery_delayed_delivery", false, nil))
	require.NoError(t, ch.QueueBind("greetings", "#.greetings", "greetings", false, nil))
	calls, err := ch.Consume("greetings", "", true, false, false, false, nil)
	require.NoError(t, err)

	var out bytes.Buffer
	before := time.Now()
	require.NoError(t, run(t.Context(), &out, url, 1500*time.Millisecond))
	var call amqp.Delivery
	select {
	case call = <-calls:
	case <-time.After(time.Minute):
		t.Fatal("it did not come")
	}
	assert.GreaterOrEqual(t, time.Since(before), 1500*time.Millisecond)
	assert.Contains(t, out.String(), "task "+call.CorrelationId+" will run at ")
	assert.Equal(t, "application/json", call.ContentType)
	assert.Equal(t, "utf-8", call.ContentEncoding)
	assert.Equal(t, "greet", call.Headers["task"])
	assert.Equal(t, call.CorrelationId, call.Headers["id"])
	assert.Equal(t, call.CorrelationId, call.Headers["root_id"])
	eta, ok := call.Headers["eta"].(string)
	require.True(t, ok)
	due, err := time.Parse(time.RFC3339Nano, eta)
	require.NoError(t, err)
	assert.WithinDuration(t, before.Add(1500*time.Millisecond), due, time.Minute)
	var body []any
	require.NoError(t, json.Unmarshal(call.Body, &body))
	require.Len(t, body, 3)
	assert.Equal(t, []any{"Ada"}, body[0])
	assert.Equal(t, map[string]any{"polite": true}, body[1])
	assert.Contains(t, body[2], "callbacks")
}

func TestNothingListens(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.ErrorIs(t, run(ctx, nil, "amqp://guest:guest@127.0.0.1:1/", 0), context.DeadlineExceeded)
}
