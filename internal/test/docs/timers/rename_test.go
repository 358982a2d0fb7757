package timers

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// rewardAfterRename is [reward] for a queue that was called "mailer".
func rewardAfterRename(pool *pgxpool.Pool, timers *timer.Timers) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			// docs: begin
			const formerQueue = "mailer" // in place of d.Queue, which is now "notifier"
			if first, err := timers.FirstTime(ctx, tx, formerQueue, d.MessageId); err != nil || !first {
				return err
			}
			// docs: end
			_, err := tx.Exec(ctx, `UPDATE customers SET points = points + 10 WHERE name = $1`, string(d.Body))
			return err
		})
	}
}

// The old and the new queue run side by side, as in docs/changes.md, and both get each message.
func TestARenamedQueueSharesItsRecords(t *testing.T) {
	t.Parallel()
	const messages = 20
	pool, timers := database(t, `CREATE TABLE customers AS SELECT 'ann' AS name, 0 AS points`)
	b := newBroker(t)
	before := b.consume("mailer", reward(pool, timers), "reward")
	after := b.consume("notifier", rewardAfterRename(pool, timers), "reward")
	publisher, err := ladder.NewPublisher(b.ladder, ladder.PublisherConfig{Connection: b.rabbit})
	require.NoError(t, err)
	defer func() { assert.NoError(t, publisher.Close(testwait.Context(t))) }()
	for range messages {
		require.NoError(t, publisher.Publish(testwait.Context(t), "reward", amqp.Publishing{Body: []byte("ann")}))
	}
	receive(t, before, messages)
	receive(t, after, messages)
	assert.Equal(t, 10*messages, number(t, pool, `SELECT points FROM customers`))
}
