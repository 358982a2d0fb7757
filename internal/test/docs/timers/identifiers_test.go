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
	"github.com/rabbitladder/ladder/timer"
)

type order struct{ Number string }

// bookEvent adds a row to the table "booked" for each event of an order.
func bookEvent(pool *pgxpool.Pool, timers *timer.Timers) ladder.Handler {
	return ladder.JSON(func(ctx context.Context, o order, d *ladder.Delivery) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			id := d.Destination + ":" + o.Number // such as "order.paid:17"
			if first, err := timers.FirstTime(ctx, tx, d.Queue, id); err != nil || !first {
				return err
			}
			_, err := tx.Exec(ctx, `INSERT INTO booked VALUES ($1)`, id)
			return err
		})
	})
}

// The messages come through a topic exchange, and have no MessageId.
func TestEachEventOfAnOrderIsBookedOnce(t *testing.T) {
	t.Parallel()
	pool, timers := database(t, `CREATE TABLE booked (id text)`)
	b := newBroker(t)
	handled := b.consume("orders", bookEvent(pool, timers))
	conn, err := amqp.Dial(b.rabbit.URLs[0])
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // the test is over
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("orders", "order.#", "amq.topic", false, nil))

	events := []string{"order.paid", "order.paid", "order.cancelled", "order.cancelled"}
	for _, event := range events {
		message := amqp.Publishing{Body: []byte(`{"Number": "17"}`)}
		require.NoError(t, ch.PublishWithContext(t.Context(), "amq.topic", event, false, false, message))
	}
	receive(t, handled, len(events))
	assert.ElementsMatch(t, []string{"order.paid:17", "order.cancelled:17"}, column(t, pool, `SELECT id FROM booked`))
}
