package consuming_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// Five messages make the consumer hold back before the others arrive. RabbitMQ 4.3 ranks a message
// without a priority as 4 in a quorum queue.
func TestBadMessagesWithAPriorityAreNotEveryProbe(t *testing.T) {
	t.Parallel()
	classic := map[string]any{"x-queue-type": "classic", "x-max-priority": 10}
	for name, c := range map[string]struct {
		arguments map[string]any
		bad       []uint8
		good      uint8
	}{
		"classic":            {classic, []uint8{2, 2}, 0},
		"quorum":             {nil, []uint8{9, 9}, 0},
		"quorum, all low":    {nil, []uint8{2, 2}, 2},
		"quorum, others low": {nil, []uint8{0}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.MustLadder(t, ladder.Config{Levels: 8}), brokertest.VHost(t)
			ch := fixture.OpenChannel(t, url)
			require.NoError(t, ch.Confirm(false))
			send := func(kind string, priorities ...uint8) {
				for _, priority := range priorities {
					confirm, err := ch.PublishWithDeferredConfirm("", "work", true, false, amqp.Publishing{Type: kind, Priority: priority})
					require.NoError(t, err)
					require.True(t, confirm.Wait())
				}
			}
			var calls atomic.Int64
			sent, handled := make(chan struct{}), make(chan struct{}, 1)
			config := ladder.ConsumerConfig{
				Connection: fixture.Patient(url), Queue: "work", QueueArguments: c.arguments, Concurrency: 1, Retry: ladder.FixedSteps{l.Horizon()},
			}
			fixture.Start(t, l, config, func(ctx context.Context, d *ladder.Delivery) error {
				if calls.Add(1) == 6 { // the first probe
					await.Signal(ctx, sent)
				}
				switch d.Type {
				case "good":
					handled <- struct{}{}
					return nil
				case "bad":
					assert.Equal(t, c.bad[0], d.Priority, "the handler sees the first priority")
				}
				return ladder.Unavailable(fixture.ErrTest)
			})
			send("outage", make([]uint8, 5)...)
			require.Eventually(t, func() bool { return calls.Load() == 5 }, testwait.Limit, time.Millisecond)
			send("bad", c.bad...)
			require.Eventually(t, func() bool { return calls.Load() == 6 }, testwait.Limit, time.Millisecond)
			send("good", c.good)
			close(sent)
			fixture.Receive(t, handled)
		})
	}
}

func TestRefusalOfMaxPriorityNamesTheQueueType(t *testing.T) {
	t.Parallel()
	c, err := ladder.NewConsumer(fixture.Small(t), ladder.ConsumerConfig{
		Connection: fixture.Patient(brokertest.VHost(t)), Queue: "work", QueueArguments: map[string]any{"x-max-priority": 10},
	})
	require.NoError(t, err)
	err = c.Run(testwait.Context(t), func(context.Context, *ladder.Delivery) error { return nil })
	require.ErrorContains(t, err, `set x-queue-type to "classic"`)
	refused, ok := errors.AsType[*amqp.Error](err)
	require.True(t, ok)
	assert.Equal(t, amqp.PreconditionFailed, refused.Code)
}
