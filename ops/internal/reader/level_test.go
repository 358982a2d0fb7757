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
			level := declareShortLevel(t, brokertest.VHost(t))

			// The read must come between the expiry and the queue's timer, so try many moments.
			for i := range 60 {
				level.publish(t, i)
				offset := time.Duration(i%10-5) * time.Millisecond / 2
				time.Sleep(shortTTL + offset)
				require.NoError(t, read(testwait.Context(t), level.session, level.queue))
				level.arrivals.WaitFor(t, i+1)
			}
		})
	}
}

// After a stall, a queue applies the publish and the read together, and so never sets its timer.
func TestFaultMessageReadDuringADiskStallIsDelivered(t *testing.T) {
	node := brokertest.Private(t) // a stall affects the whole node, so the cases take turns
	for name, read := range reads {
		t.Run(name, func(t *testing.T) {
			ctx := fixture.Unhurried(t)
			level := declareShortLevel(t, node.VHost(t))
			level.publish(t, 0) // a channel's first message waits for the disk before it is queued
			level.arrivals.WaitFor(t, 1)

			require.NoError(t, node.Eval(ctx, "sys:suspend(ra_log_wal)."))
			level.publish(t, 1)
			time.Sleep(10 * shortTTL)
			done := make(chan error, 1)
			go func() { done <- read(ctx, level.session, level.queue) }()
			time.Sleep(10 * shortTTL)
			require.NoError(t, node.Eval(ctx, "sys:resume(ra_log_wal)."))
			require.NoError(t, fixture.Receive(t, done))
			level.arrivals.WaitFor(t, 2)
		})
	}
}

const shortTTL = 10 * time.Millisecond

// A shortLevel is the only level of a ladder. Its messages expire after shortTTL.
type shortLevel struct {
	queue    string
	route    ladder.Route
	channel  *amqp.Channel    // for publishing
	session  *session.Session // for reading
	arrivals *fixture.Arrivals
}

func declareShortLevel(t *testing.T, url string) shortLevel {
	t.Helper()
	l := fixture.MustLadder(t, ladder.Config{Levels: 1, Unit: shortTTL})
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "orders", "order")
	route, err := l.Route(shortTTL, "order")
	require.NoError(t, err)
	return shortLevel{
		queue:    l.Level(0),
		route:    route,
		channel:  ch,
		session:  openSession(t, url),
		arrivals: fixture.Collect(t, ch, l, "orders"),
	}
}

func (l shortLevel) publish(t *testing.T, id int) {
	t.Helper()
	msg := amqp.Publishing{MessageId: strconv.Itoa(id)}
	require.NoError(t, l.channel.PublishWithContext(t.Context(), l.route.Exchange, l.route.Key, false, false, msg))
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
