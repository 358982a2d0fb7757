package consuming_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func twoLevels(t *testing.T) *ladder.Ladder {
	t.Helper()
	return fixture.MustLadder(t, ladder.Config{Levels: 2, Unit: 10 * time.Millisecond})
}

// hasQueue reports whether a queue exists. Its name must be short or ASCII.
func hasQueue(t *testing.T, url, queue string) bool {
	t.Helper()
	_, err := fixture.OpenChannel(t, url).QueueDeclarePassive(queue, true, false, false, false, nil)
	return err == nil
}

func waitUntilUnhealthy(t *testing.T, c *ladder.Consumer, text string) {
	t.Helper()
	require.Eventually(t, func() bool {
		err := c.Healthy()
		return err != nil && strings.Contains(err.Error(), text)
	}, testwait.Limit, 10*time.Millisecond)
}

// failFirst returns a handler that fails each first attempt, and reports the second.
func failFirst(retried chan<- string) ladder.Handler {
	return func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return fixture.ErrTest
		}
		retried <- d.Destination
		return nil
	}
}

func TestForeignQueueIsLeftToItsOwner(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		queue      string
		autoDelete bool
		arguments  amqp.Table
	}{
		"auto-delete, cut connection": {"cache", true, amqp.Table{"x-queue-type": "classic"}},
		"other type":                  {"cache", false, amqp.Table{"x-queue-type": "classic"}},
		"other arguments":             {"cache", false, amqp.Table{"x-queue-type": "quorum", "x-max-length": int64(99)}},
		"long name":                   {strings.Repeat("ü", 120), false, amqp.Table{"x-queue-type": "classic"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := twoLevels(t), brokertest.VHost(t)
			own := func(ch *amqp.Channel) error {
				_, err := ch.QueueDeclare(test.queue, true, test.autoDelete, false, false, test.arguments)
				return err
			}
			ch := fixture.Declaring(t, url, own)
			proxy, through := brokertest.Proxied(t, url)
			var log fixture.LockedBuffer
			connection := fixture.ConnectionTo(through)
			connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
			c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
				Connection: connection, Queue: test.queue, Destinations: []string{"price"}, Retry: ladder.FixedSteps{time.Millisecond},
			})
			require.NoError(t, err)
			retried := make(chan string, 10)
			fixture.StartConsumer(t, c, failFirst(retried))

			if test.autoDelete {
				proxy.Refuse()
				proxy.Cut()
				require.Eventually(t, func() bool { return !hasQueue(t, url, test.queue) }, testwait.Limit, 100*time.Millisecond)
				proxy.Pass()
			} else {
				_, err = ch.QueueDelete(test.queue, false, false, false)
				require.NoError(t, err)
			}
			waitUntilUnhealthy(t, c, "waiting for its owner")
			require.Eventually(t, func() bool { return strings.Contains(log.String(), "waiting for its owner") }, testwait.Limit, 10*time.Millisecond)

			fixture.Declaring(t, url, own)
			require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 10*time.Millisecond)
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
			require.NoError(t, p.PublishDelayed(testwait.Context(t), "price", 0, amqp.Publishing{}))
			assert.Equal(t, "price", fixture.Receive(t, retried))
		})
	}
}

func TestForeignFailedQueueIsLeftToItsOwner(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	own := func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare("graveyard", true, false, false, false, amqp.Table{"x-queue-type": "classic"})
		return err
	}
	ch := fixture.Declaring(t, url, own)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", FailedQueue: "graveyard", Retry: ladder.NoRetry{}})
	require.NoError(t, err)
	fixture.StartConsumer(t, c, failFirst(nil))
	_, err = ch.QueueDelete("graveyard", false, false, false)
	require.NoError(t, err)
	require.NoError(t, ch.Publish("", "work", false, false, amqp.Publishing{}))
	waitUntilUnhealthy(t, c, "graveyard")
	fixture.Declaring(t, url, own)
	fixture.WaitForCount(t, url, "graveyard", 1)
}

func TestExclusiveConsumerIsAwaited(t *testing.T) {
	t.Parallel()
	for name, queue := range map[string]string{"short name": "ledger", "name that cuts the refusal": strings.Repeat("l", 240)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := twoLevels(t), brokertest.VHost(t)
			ch, old := fixture.OpenChannel(t, url), fixture.OpenChannel(t, url)
			_, err := old.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "classic"})
			require.NoError(t, err)
			_, err = old.Consume(queue, "old", false, true, false, false, nil)
			require.NoError(t, err)

			var log fixture.LockedBuffer
			connection := fixture.ConnectionTo(url)
			connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
			connection.SetupTimeout = time.Hour // the other consumer must not wait for that
			waiting, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: queue})
			require.NoError(t, err)
			other, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: "other"})
			require.NoError(t, err)
			handled, ended := make(chan string, 10), make(chan error, 1)
			handle := ladder.Handler(func(_ context.Context, d *ladder.Delivery) error { handled <- d.Queue; return nil })
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go func() { ended <- ladder.Run(ctx, waiting.With(handle), other.With(handle)) }()

			waitUntilUnhealthy(t, waiting, "has an exclusive consumer")
			require.NotErrorIs(t, waiting.Healthy(), ladder.ErrAccessRefused)
			require.Eventually(t, func() bool { return other.Healthy() == nil }, testwait.Limit, 10*time.Millisecond)
			require.NoError(t, ch.Publish("", "other", false, false, amqp.Publishing{}))
			assert.Equal(t, "other", fixture.Receive(t, handled))

			require.NoError(t, old.Close())
			require.NoError(t, ch.Publish("", queue, false, false, amqp.Publishing{}))
			assert.Equal(t, queue, fixture.Receive(t, handled))
			cancel()
			require.NoError(t, fixture.Receive(t, ended))
			assert.NotContains(t, log.String(), "leaves the shared connection")
		})
	}
}

func TestForbiddenQueueIsNotAwaited(t *testing.T) {
	t.Parallel()
	url := fixture.AsUser(t, brokertest.VHost(t), ".*", ".*", "^ladder")
	c, err := ladder.NewConsumer(twoLevels(t), ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "in exclusive use"})
	require.NoError(t, err)
	err = c.Run(testwait.Context(t), failFirst(nil))
	require.ErrorIs(t, err, ladder.ErrAccessRefused)
	assert.NotErrorIs(t, err, context.DeadlineExceeded)
}
