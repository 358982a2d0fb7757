package integration_test

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// declared returns a declared small ladder with a queue bound to "work", and its deliveries.
func declared(t *testing.T) (*ladder.Ladder, string, *arrivals) {
	t.Helper()
	l, url := small(t), brokertest.VHost(t)
	ch := declare(t, l, url)
	declareBound(t, ch, l, "work", "work")
	return l, url, collect(t, ch, l, "work")
}

// unhurried returns a context for what declares a whole ladder. A busy broker can need more than a
// minute for 28 levels.
func unhurried(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), 5*patience.Limit)
	tb.Cleanup(cancel)
	return ctx
}

// declare declares a ladder, and returns the channel that it used.
func declare(tb testing.TB, l *ladder.Ladder, url string) *amqp.Channel {
	tb.Helper()
	ctx := unhurried(tb)
	return declaring(tb, url, func(ch *amqp.Channel) error { return l.Declare(ctx, ch) })
}

// declaring calls declare, which declares many queues, and returns the channel that it used. On a
// busy machine, a quorum queue can take longer than five seconds to start. RabbitMQ then closes the
// connection with an internal error, and declaring calls declare again on a new one.
func declaring(tb testing.TB, url string, declare func(*amqp.Channel) error) *amqp.Channel {
	tb.Helper()
	for ctx := unhurried(tb); ; {
		ch := openChannel(tb, url)
		err := declare(ch)
		if refused, ok := errors.AsType[*amqp.Error](err); !ok || refused.Code != amqp.InternalError || ctx.Err() != nil {
			require.NoError(tb, err)
			return ch
		}
		tb.Log("declaring again:", err)
	}
}

// declareBound declares a queue of the ladder's type and binds it.
func declareBound(tb testing.TB, ch *amqp.Channel, l *ladder.Ladder, queue string, destinations ...string) {
	tb.Helper()
	_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": string(l.Config().QueueType)})
	require.NoError(tb, err)
	// RabbitMQ 4.3 writes each binding to disk, and some tests have a thousand.
	ctx, cancel := context.WithTimeout(tb.Context(), 10*patience.Limit)
	defer cancel()
	require.NoError(tb, l.Bind(ctx, ch, queue, destinations...))
}

func waitForCount(tb testing.TB, url, queue string, want int) {
	tb.Helper()
	ch := openChannel(tb, url)
	if !assert.Eventually(tb, func() bool { return messagesIn(tb, ch, queue) == want }, patience.Limit, 100*time.Millisecond,
		"queue %s never had %d messages", queue, want) {
		require.GreaterOrEqual(tb, messageCount(tb, url, queue), want, lostOrEarly+"queue %s", queue)
		tb.FailNow()
	}
}

// messageCount returns the number of ready messages in a queue.
func messageCount(tb testing.TB, url, queue string) int {
	tb.Helper()
	conn := openConnection(tb, url)
	defer func() { _ = conn.Close() }()
	return messagesIn(tb, channelOn(tb, conn), queue)
}

func messagesIn(tb testing.TB, ch *amqp.Channel, queue string) int {
	tb.Helper()
	q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(tb, err)
	return q.Messages
}
