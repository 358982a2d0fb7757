package main

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// TestRun checks the three outcomes, in a queue that another program has declared.
func TestRun(t *testing.T) { //nolint:paralleltest // it takes the program's log
	logged, url := brokertest.Logged(t), brokertest.VHost(t)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("orders", true, false, false, false, nil)
	require.NoError(t, err)
	for _, body := range []string{"bad", "busy", "hopeless"} {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", "orders", false, false, amqp.Publishing{Body: []byte(body)}))
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, url) }()
	logged.WaitFor(t, "billed busy at attempt 2")

	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	failed, err := ch.ConsumeWithContext(ctx, "orders.failed", "", true, false, false, false, nil)
	require.NoError(t, err)
	attempts := map[string]int{}
	for range 2 {
		select {
		case message := <-failed:
			attempts[string(message.Body)] = l.ParseDelivery(message).Attempt
		case <-time.After(testwait.Limit):
			t.Fatalf("%sonly these have failed: %v", brokertest.LostOrEarly, attempts)
		}
	}
	assert.Equal(t, map[string]int{"bad": 1, "hopeless": 3}, attempts)
	stop()
	assert.NoError(t, <-ended)
}
