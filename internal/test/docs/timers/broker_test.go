package timers

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A broker is a virtual host on a real RabbitMQ, with a small ladder.
type broker struct {
	t      *testing.T
	ladder *ladder.Ladder
	rabbit *ladder.Connection
}

func newBroker(t *testing.T) broker {
	t.Helper()
	l, err := ladder.New(ladder.Config{Levels: 2})
	require.NoError(t, err)
	return broker{t: t, ladder: l, rabbit: &ladder.Connection{URLs: []string{brokertest.VHost(t)}}}
}

// run runs the parts until the test ends.
func (b broker) run(parts ...ladder.Part) {
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(b.t, ladder.Run(b.t.Context(), parts...)) })
	b.t.Cleanup(running.Wait)
}

// consume starts a consumer. The channel gets the body of each message that was handled.
func (b broker) consume(queue string, handle ladder.Handler, destinations ...string) <-chan string {
	b.t.Helper()
	config := ladder.ConsumerConfig{Connection: b.rabbit, Queue: queue, Destinations: destinations}
	consumer, err := ladder.NewConsumer(b.ladder, config)
	require.NoError(b.t, err)
	handled := make(chan string, 100)
	b.run(consumer.With(func(ctx context.Context, d *ladder.Delivery) error {
		if err := handle(ctx, d); err != nil {
			return err
		}
		handled <- string(d.Body)
		return nil
	}))
	select {
	case <-consumer.Ready():
	case <-testwait.Context(b.t).Done():
		require.FailNow(b.t, "the consumer has not started")
	}
	return handled
}

// receive waits for n handled messages, and returns their bodies.
func receive(t *testing.T, handled <-chan string, n int) (bodies []string) {
	t.Helper()
	ctx := testwait.Context(t)
	for range n {
		select {
		case body := <-handled:
			bodies = append(bodies, body)
		case <-ctx.Done():
			require.FailNow(t, "messages are missing", "got %q, want %d", bodies, n)
		}
	}
	return bodies
}
