package reader

import (
	"context"
	"log/slog"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// reads has the ways to read a level's first message and leave it there.
var reads = map[string]func(context.Context, *session.Session, string) error{
	"Peek": func(ctx context.Context, s *session.Session, queue string) error {
		_, _, err := Peek(ctx, s, queue)
		return err
	},
	"Read": func(ctx context.Context, s *session.Session, queue string) error {
		level := &Level{Session: s, Queue: queue}
		if _, err := level.Read(ctx, 1, func([]amqp.Delivery) error { return nil }); err != nil {
			return err
		}
		return level.Requeue(ctx)
	},
}

func TestMessageThatExpiresDuringAReadIsDelivered(t *testing.T) {
	t.Parallel()
	for name, read := range reads {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const ttl = 10 * time.Millisecond
			url := brokertest.VHost(t)
			l := fixture.MustLadder(t, ladder.Config{Levels: 1, Unit: ttl})
			ch := fixture.Declare(t, l, url)
			fixture.DeclareBound(t, ch, l, "orders", "order")
			arrivals := fixture.Collect(t, ch, l, "orders")
			route, err := l.Route(ttl, "order")
			require.NoError(t, err)
			s := openSession(t, url)

			// The read must come between the expiry and the queue's timer, so try many moments.
			for i := range 60 {
				ctx := testwait.Context(t)
				msg := amqp.Publishing{MessageId: strconv.Itoa(i)}
				require.NoError(t, ch.PublishWithContext(ctx, route.Exchange, route.Key, false, false, msg))
				offset := time.Duration(i%10-5) * time.Millisecond / 2
				time.Sleep(ttl + offset)
				require.NoError(t, read(ctx, s, l.Level(0)))
				arrivals.WaitFor(t, i+1)
			}
		})
	}
}

// After a stall, a queue applies the publish and the read together, and so never sets its timer.
func TestFaultMessageReadDuringADiskStallIsDelivered(t *testing.T) {
	t.Parallel()
	const ttl = 10 * time.Millisecond
	node := brokertest.Private(t)
	url := node.VHost(t)
	l := fixture.MustLadder(t, ladder.Config{Levels: 1, Unit: ttl})
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "orders", "order")
	arrivals := fixture.Collect(t, ch, l, "orders")
	route, err := l.Route(ttl, "order")
	require.NoError(t, err)
	s := openSession(t, url)
	ctx := fixture.Unhurried(t)
	sent := 0
	publish := func() {
		sent++
		msg := amqp.Publishing{MessageId: strconv.Itoa(sent)}
		require.NoError(t, ch.PublishWithContext(ctx, route.Exchange, route.Key, false, false, msg))
	}
	publish() // a channel's first message waits for the disk before it reaches the queue
	arrivals.WaitFor(t, sent)

	for name, read := range reads {
		t.Log(name)
		require.NoError(t, node.Eval(ctx, "sys:suspend(ra_log_wal)."))
		publish()
		time.Sleep(10 * ttl)
		done := make(chan error, 1)
		go func() { done <- read(ctx, s, l.Level(0)) }()
		time.Sleep(10 * ttl)
		require.NoError(t, node.Eval(ctx, "sys:resume(ra_log_wal)."))
		require.NoError(t, fixture.Receive(t, done))
		arrivals.WaitFor(t, sent)
	}
}

func openSession(t *testing.T, url string) *session.Session {
	t.Helper()
	s, err := session.Open(testwait.Context(t), session.Config{
		URLs:         []string{url},
		DialTimeout:  testwait.Limit,
		WriteTimeout: testwait.Limit,
		SetupTimeout: testwait.Limit,
	}, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close(context.WithoutCancel(t.Context())) })
	return s
}
