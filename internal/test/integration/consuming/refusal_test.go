package consuming_test

import (
	"context"
	"errors"
	"fmt"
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
)

// tallied counts the calls of a handler by MessageId. Messages whose ID begins with "bad" fail.
type tallied struct {
	mu    sync.Mutex
	calls map[string]int
}

func (c *tallied) handle(_ context.Context, d *ladder.Delivery) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls == nil {
		c.calls = map[string]int{}
	}
	c.calls[d.MessageId]++
	if strings.HasPrefix(d.MessageId, "bad") {
		return ladder.Permanent(fixture.ErrTest)
	}
	return nil
}

func (c *tallied) messages() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.calls)
}

// TestFullFailedQueue has more messages for a full failed queue than the consumer can hold.
func TestFullFailedQueue(t *testing.T) {
	t.Parallel()
	const room, bad, good = 2, 12, 10
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare("work.failed", true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-max-length": int64(room), "x-overflow": "reject-publish"})
	require.NoError(t, err)
	config := ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Concurrency: 1}
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	var seen tallied
	fixture.StartConsumer(t, c, seen.handle)
	for i := range bad {
		require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{MessageId: fmt.Sprint("bad", i)}))
	}
	for i := range good {
		require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{MessageId: fmt.Sprint("good", i)}))
	}
	require.Eventually(t, func() bool { return seen.messages() == bad+good }, testwait.Limit, 10*time.Millisecond)
	require.ErrorIs(t, c.Healthy(), ladder.ErrNacked)
	failed := map[string]bool{}
	require.Eventually(t, func() bool { // each one that is taken out makes room for another
		raw, found, err := ch.Get("work.failed", true)
		if assert.NoError(t, err) && found {
			d := l.ParseDelivery(raw)
			failed[d.MessageId] = true
			assert.Equal(t, fixture.ErrTest.Error(), d.Failure.Reason)
			assert.Equal(t, 1, d.Attempt)
			assert.Zero(t, d.NotBefore)
		}
		return len(failed) == bad
	}, testwait.Limit, 10*time.Millisecond)
	require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 10*time.Millisecond)
	for id, calls := range seen.calls {
		assert.Equal(t, 1, calls, id)
	}
}

// TestFaultLongMessagesThatFitNowhere has messages that became too large for the broker while they
// were in their queue. The consumer can hold two more than there are.
func TestFaultLongMessagesThatFitNowhere(t *testing.T) {
	const good = 10
	broker := brokertest.Controlled(t)
	l, url := fixture.Small(t), broker.VHost(t)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Concurrency: 1, Prefetch: 4})
	require.NoError(t, err)
	ch := fixture.OpenChannel(t, url)
	_, err = ch.QueueDeclare("work", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	for _, id := range []string{"bad0", "bad1"} {
		require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{MessageId: id, Body: make([]byte, 200_000)}))
	}
	for i := range good {
		require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{MessageId: fmt.Sprint("good", i)}))
	}
	fixture.WaitForCount(t, url, "work", 2+good)
	size := func(bytes int) string {
		return fmt.Sprintf("application:set_env(rabbit, max_message_size, %d), persistent_term:put(max_message_size, %[1]d).", bytes)
	}
	fixture.Change(t, broker, size(100_000), size(16<<20))
	var seen tallied
	stop := fixture.StartConsumer(t, c, seen.handle)
	require.Eventually(t, func() bool { return seen.messages() == 2+good }, testwait.Limit, 10*time.Millisecond)
	require.Eventually(t, func() bool { return errors.Is(c.Healthy(), ladder.ErrMessageTooLarge) }, testwait.Limit, 10*time.Millisecond)
	require.NoError(t, stop())
	assert.Equal(t, 2, fixture.MessageCount(t, url, "work"))
}

// TestLostConnectionIsNoRefusal loses the connection while a message is on its way to the failed
// queue. Its next attempt succeeds, so nothing is wrong any more.
func TestLostConnectionIsNoRefusal(t *testing.T) {
	t.Parallel()
	l, direct := fixture.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, through), Queue: "work"})
	require.NoError(t, err)
	begun, fail, handled := make(chan struct{}, 1), make(chan struct{}), make(chan struct{}, 1)
	fixture.StartConsumer(t, c, func(_ context.Context, d *ladder.Delivery) error {
		if d.Redelivered {
			handled <- struct{}{}
			return nil
		}
		begun <- struct{}{}
		<-fail
		return ladder.Permanent(fixture.ErrTest)
	})
	require.NoError(t, fixture.OpenChannel(t, direct).Publish("", "work", true, false, amqp.Publishing{}))
	fixture.Receive(t, begun)
	proxy.StallBoth()
	close(fail)
	time.Sleep(100 * time.Millisecond) // probably on its way
	proxy.Cut()
	proxy.Pass()
	fixture.Receive(t, handled)
	require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 10*time.Millisecond)
}
