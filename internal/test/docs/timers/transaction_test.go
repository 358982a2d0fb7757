package timers

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

// The code of docs/testing.md.

// docs: begin
type loyalty struct {
	timers    *timer.Timers
	inTx      func(ctx context.Context, work func(pgx.Tx) error) error    // calls pgx.BeginFunc with your pool
	addPoints func(ctx context.Context, tx pgx.Tx, customer string) error // runs your SQL
}

// handle adds a customer's points once, and lets them expire in a week.
func (s *loyalty) handle(ctx context.Context, d *ladder.Delivery) error {
	return s.inTx(ctx, func(tx pgx.Tx) error {
		if first, err := s.timers.FirstTime(ctx, tx, d.Queue, d.MessageId); err != nil || !first {
			return err
		}
		customer := string(d.Body)
		if err := s.addPoints(ctx, tx, customer); err != nil {
			return err
		}
		expiry := timer.Timer{Destination: "points.expired", Key: customer, Delay: 7 * 24 * time.Hour}
		_, err := s.timers.Schedule(ctx, tx, expiry)
		return err
	})
}

// docs: end

//nolint:thelper // the document shows a test, and laddertest.Run is given one
func TestHandlerWithATransactionNeedsNoDatabase(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	// docs: begin
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		added, expired := 0, 0
		s := &loyalty{
			timers:    timertest.New(t, b, timer.Config{}),
			inTx:      func(_ context.Context, work func(pgx.Tx) error) error { return work(nil) },
			addPoints: func(context.Context, pgx.Tx, string) error { added++; return nil },
		}
		expire := func(context.Context, *ladder.Delivery) error { expired++; return nil }
		b.Consume(ladder.ConsumerConfig{Queue: "points"}, s.handle)
		b.Consume(ladder.ConsumerConfig{Queue: "expiries", Destinations: []string{"points.expired"}}, expire)

		b.LoseAcks(1) // the next message is delivered twice
		b.Enqueue("points", amqp.Publishing{MessageId: "order.paid:17", Body: []byte("ann")})
		b.Advance(8 * 24 * time.Hour)
		if added != 1 || expired != 1 {
			t.Errorf("points were added %d times and expired %d times, want once each", added, expired)
		}
	})
	// docs: end
}
