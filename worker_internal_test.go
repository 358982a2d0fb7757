package ladder

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHung(t *testing.T) {
	t.Parallel()
	w := new(worker)
	assert.True(t, w.hung(assert.AnError, time.Second))
	assert.False(t, w.hung(assert.AnError, time.Second/2))
	assert.False(t, w.hung(nil, time.Hour))
	assert.False(t, w.hung(RetryAfter(time.Minute), time.Hour), "a handler that polls is healthy")
	w.config.HandlerTimeout = time.Second / 2
	assert.True(t, w.hung(RetryAfter(time.Minute), time.Second/2))
}

// A fifth attempt has expired in the queue orders, which has dead-lettered it.
func TestDeadLetteredRetryStartsAfreshOnlyInAnotherQueue(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	key := l.route(1, l.RetryDestination("orders")).Key
	receiveIn := func(queue string) *Delivery {
		w, _, err := internals{}.NewWorker(l, ConsumerConfig{Queue: queue, Connection: new(Connection)}, nil, nil)
		require.NoError(t, err)
		return w.Receive(&amqp.Delivery{Exchange: "dead", RoutingKey: key, Headers: amqp.Table{
			HeaderAttempt: int64(5), HeaderFailureReason: "out of stock", HeaderFailureQueue: "orders", headerFailed: true,
			"x-death": []any{amqp.Table{"queue": "orders", "reason": "expired", "count": int64(1), "exchange": l.delivery, "routing-keys": []any{key}}},
		}}).(*receivedMessage).delivery
	}
	other, same := receiveIn("audit"), receiveIn("orders")
	assert.Equal(t, 1, other.Attempt)
	assert.NotContains(t, other.Headers, headerFailed)
	assert.Equal(t, 5, same.Attempt)
	assert.Contains(t, same.Headers, headerFailed)
}

// TestHandlingAllocations shows what a correct handler costs. Not parallel: AllocsPerRun counts the
// allocations of the whole process.
func TestHandlingAllocations(t *testing.T) { //nolint:paralleltest // see above
	l, err := New(Config{})
	require.NoError(t, err)
	w, _, err := internals{}.NewWorker(l, ConsumerConfig{Queue: "work"}, func(context.Context, *Delivery) error { return nil }, nil)
	require.NoError(t, err)
	raw := amqp.Delivery{Acknowledger: acceptingAcknowledger{}, RoutingKey: "work", MessageId: "m", Body: []byte("body")}
	assert.LessOrEqual(t, testing.AllocsPerRun(1000, func() { w.Handle(t.Context(), raw) }), 10.0)
}

type acceptingAcknowledger struct{ amqp.Acknowledger }

func (acceptingAcknowledger) Ack(uint64, bool) error { return nil }
