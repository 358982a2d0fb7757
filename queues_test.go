package ladder_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// Names are part of the wire contract.
func TestFailedQueueOfALongName(t *testing.T) {
	t.Parallel()
	fits := strings.Repeat("q", 248)
	assert.Equal(t, fits+".failed", ladder.FailedQueue(fits))
	assert.Equal(t, "ladder-sha256.796a39587bc929e702cfa2562cb0ff724cd49c2ec5b666a818c475b4c6c41cd6.failed", ladder.FailedQueue(fits+"q"))

	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var queues []string
		for size := 248; size <= 255; size++ {
			queues = append(queues, strings.Repeat("q", size), strings.Repeat("q", size%2)+strings.Repeat("é", size/2))
		}
		for _, queue := range queues {
			b.Consume(ladder.ConsumerConfig{
				Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
				Queue:      queue, Destinations: []string{"all"}, Retry: ladder.FixedSteps{time.Second},
			}, func(context.Context, *ladder.Delivery) error { return errors.New("no") })
		}
		require.NoError(t, b.Publisher().Publish(t.Context(), "all", amqp.Publishing{}))
		b.Drain()
		for _, queue := range queues {
			assert.Len(t, b.Failed(queue), 1)
		}
	})
}

func TestRetryDestination(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{})
	seen := map[string]string{}
	for _, queue := range append(queueNames(), "ladder-retry.mailer", "sha256.mailer") {
		destination := l.RetryDestination(queue)
		_, err := l.Route(time.Second, destination)
		require.NoError(t, err, queue)
		require.Equal(t, destination, l.RetryDestination(queue))
		require.Empty(t, seen[destination], "%q shares its address with %q", queue, seen[destination])
		seen[destination] = queue
	}
	assert.Equal(t, "ladder-retry.mailer", l.RetryDestination("mailer"))
}

func TestFailedQueueName(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "mailer.failed", ladder.FailedQueue("mailer"))
}
