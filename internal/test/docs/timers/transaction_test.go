package timers

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

type loyalty struct {
	timers    *timer.Timers
	inTx      func(ctx context.Context, work func(pgx.Tx) error) error    // calls pgx.BeginFunc with your pool
	addPoints func(ctx context.Context, tx pgx.Tx, customer string) error // runs your SQL
}

func (s *loyalty) handle(ctx context.Context, d *ladder.Delivery) error {
	return s.inTx(ctx, func(tx pgx.Tx) error {
		if first, err := s.timers.FirstTime(ctx, tx, d.Queue, d.MessageId); err != nil || !first {
			return err
		}
		return s.addPoints(ctx, tx, string(d.Body))
	})
}

func TestHandlerWithATransactionNeedsNoDatabase(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		added := 0
		s := &loyalty{
			timers:    timertest.New(t, b, timer.Config{}),
			inTx:      func(_ context.Context, work func(pgx.Tx) error) error { return work(nil) },
			addPoints: func(context.Context, pgx.Tx, string) error { added++; return nil },
		}
		b.Consume(ladder.ConsumerConfig{Queue: "points"}, s.handle)
		b.LoseAcks(1)
		b.Enqueue("points", amqp.Publishing{MessageId: "order.paid:17", Body: []byte("ann")})
		b.Drain() // the message is delivered twice, and added is 1
		assert.Equal(t, 1, added)
	})
}
