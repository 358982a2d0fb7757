package laddertest

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// TestDeaths compares the headers of a message that passed two levels with those of RabbitMQ.
func TestDeaths(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 6})
	require.NoError(t, err)
	start := time.Date(2030, 1, 1, 0, 0, 0, 999, time.UTC)
	const key = "0.1.0.1.0.0.mail.due"
	raw := newDelivery(l, &message{
		due: start.Add(20 * time.Second), units: 20, exchange: l.Level(4), key: key,
		publishing: amqp.Publishing{Headers: amqp.Table{"own": "header"}},
	}, "mailer")
	entry := l.EntryQueue("mailer")
	death := func(queue, exchange string, after time.Duration) amqp.Table {
		return amqp.Table{
			"count": int64(1), "reason": "expired", "queue": queue, "exchange": exchange,
			"routing-keys": []any{key}, "time": time.Unix(start.Add(after).Unix(), 0),
		}
	}
	assert.Equal(t, amqp.Table{
		"own": "header",
		"x-death": []any{
			death(entry, l.Level(1), 20*time.Second), death(l.Level(2), l.Level(3), 20*time.Second), death(l.Level(4), l.Level(4), 16*time.Second),
		},

		"x-first-death-queue": l.Level(4), "x-first-death-exchange": l.Level(4), "x-first-death-reason": "expired",
		"x-last-death-queue": entry, "x-last-death-exchange": l.Level(1), "x-last-death-reason": "expired",
	}, raw.Headers)
	assert.Equal(t, entry, raw.Exchange)
	assert.Equal(t, key, raw.RoutingKey)
	assert.Equal(t, "mail.due", l.ParseDelivery(raw).Destination)
	assert.True(t, raw.Timestamp.IsZero())
}

func TestNoDelayLeavesNoTrace(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	raw := newDelivery(l, &message{exchange: l.DeliveryExchange(), key: "0.0.0.work"}, "work")
	assert.Empty(t, raw.Headers)
	assert.Equal(t, l.DeliveryExchange(), raw.Exchange)
}
