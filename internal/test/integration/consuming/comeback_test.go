package consuming_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestConsumersComeBackToTheSharedConnection(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare("fleeting", true, false, false, false, amqp.Table{"x-expires": 3_600_000})
	require.NoError(t, err)
	proxy, through := counting(t, url)
	var log fixture.LockedBuffer
	connection := fixture.Patient(through)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(log.String())
		}
	})
	var consumers []*ladder.Consumer
	configs := []ladder.ConsumerConfig{
		{Queue: "busy", Concurrency: 2},
		{Queue: "single", Concurrency: 1, Prefetch: 5, QueueArguments: map[string]any{"x-single-active-consumer": true}},
		{Queue: "fleeting"},
		{Queue: "paused"},
	}
	for _, config := range configs {
		config.Connection, config.FailedQueue = connection, "failed"
		c, err := ladder.NewConsumer(l, config)
		require.NoError(t, err)
		fixture.Internals.Subscriber(c).SetRejoinDelay(2 * time.Second)
		fixture.Internals.Subscriber(c).SetPauseInterval(50 * time.Millisecond)
		fixture.Internals.BinderOf(c).SetRenewInterval(50 * time.Millisecond)
		consumers = append(consumers, c)
	}
	var mu sync.Mutex
	handled := map[string][]int{}
	fixture.StartAtOnce(t, func(ctx context.Context, d *ladder.Delivery) error {
		time.Sleep(20 * time.Millisecond)
		mu.Lock()
		defer mu.Unlock()
		assert.NoError(t, ctx.Err(), "the handler's connection stays open")
		handled[d.Queue] = append(handled[d.Queue], fixture.NumberOf(d))
		return nil
	}, consumers...)
	logged := func(text string, times int) {
		t.Helper()
		require.Eventually(t, func() bool { return strings.Count(log.String(), text) >= times }, testwait.Limit, 5*time.Millisecond, text)
	}
	healthy := func() bool {
		for _, c := range consumers {
			if c.Healthy() != nil {
				return false
			}
		}
		return true
	}
	o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(url)})
	require.NoError(t, err)
	require.NoError(t, o.Pause(testwait.Context(t), "paused"))
	logged("queue is paused", 1)

	proxy.SpoilAt(l.RetryDestination("busy"))
	logged("not consuming", len(consumers))
	require.Eventually(t, healthy, testwait.Limit, 5*time.Millisecond)
	require.NotContains(t, log.String(), "leaves the shared connection", "one fault moves nobody")

	proxy.SpoilAt(l.RetryDestination("busy"))
	logged("leaves the shared connection", len(consumers)-1) // the paused one may have missed the first error
	away := func() bool {
		text := log.String()
		return strings.Count(text, "back on the shared connection") < strings.Count(text, "leaves the shared connection")
	}

	var sent []int
	for n := 0; away() || proxy.Connections() > 2; n++ {
		require.Less(t, n, 6000, "the consumers do not come back")
		for _, queue := range []string{"busy", "single", "fleeting"} {
			require.NoError(t, ch.Publish("", queue, false, false, amqp.Publishing{MessageId: fmt.Sprint(n)}))
		}
		sent = append(sent, n)
		time.Sleep(15 * time.Millisecond)
	}
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		mu.Lock()
		defer mu.Unlock()
		assert.ElementsMatch(c, sent, handled["busy"])
		assert.ElementsMatch(c, sent, handled["fleeting"])
		assert.Equal(c, sent, handled["single"])
	}, testwait.Limit, 20*time.Millisecond)
	assert.True(t, healthy())
	assert.NotContains(t, log.String(), "queue is resumed")
}
