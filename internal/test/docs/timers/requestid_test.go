package timers

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// requestIDKey is the key under which your HTTP server stores a request's ID in its context.
type requestIDKey struct{}

// requestHeaders returns the headers that carry the request's ID, if ctx has one.
func requestHeaders(ctx context.Context) map[string]string {
	if id, ok := ctx.Value(requestIDKey{}).(string); ok {
		return map[string]string{"request-id": id}
	}
	return nil
}

// requestObserver adds those headers to each message that you publish.
type requestObserver struct{ ladder.NopObserver }

func (requestObserver) Publishing(ctx context.Context, m ladder.OutgoingMessage) context.Context {
	for name, value := range requestHeaders(ctx) {
		m.Headers[name] = value
	}
	return ctx
}

// withRequestID puts a message's request ID into the handler's context, and logs failures with it.
func withRequestID(logger *slog.Logger, next ladder.Handler) ladder.Handler {
	next = ladder.Recover(next) // so that a panic is logged too
	return func(ctx context.Context, d *ladder.Delivery) error {
		id, ok := d.Headers["request-id"].(string)
		if ok {
			ctx = context.WithValue(ctx, requestIDKey{}, id)
		}
		err := next(ctx, d)
		if _, postponed := ladder.AsRetryAfter(err); err != nil && !postponed {
			logger.WarnContext(ctx, "attempt failed", "request_id", id, "message_id", d.MessageId, "error", err)
		}
		return err
	}
}

// The message of a request starts a timer, whose handler publishes a follow-up. The relay has no
// request in its context, and its publisher has the observer too.
func TestARequestsIDPassesThroughPublishesAndTimers(t *testing.T) {
	t.Parallel()
	pool, timers := database(t, "")
	b := newBroker(t)
	b.rabbit.Observer = requestObserver{}
	publisher, err := ladder.NewPublisher(b.ladder, ladder.PublisherConfig{Connection: b.rabbit})
	require.NoError(t, err)
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	require.NoError(t, err)

	ids := make(chan map[string]string, 10)
	handlers := ladder.Mux{
		"first": func(ctx context.Context, _ *ladder.Delivery) error {
			_, err := timers.Schedule(ctx, pool, timer.Timer{Destination: "second", Headers: requestHeaders(ctx)})
			return err
		},
		"second": func(ctx context.Context, _ *ladder.Delivery) error {
			return publisher.PublishDelayed(ctx, "third", time.Second, amqp.Publishing{})
		},
		"third": func(ctx context.Context, _ *ladder.Delivery) error {
			ids <- requestHeaders(ctx)
			return nil
		},
	}
	handled := b.consume("steps", withRequestID(slog.Default(), handlers.Handle), handlers.Destinations()...)
	b.run(publisher, ladder.Task(relay.Run))
	request := context.WithValue(testwait.Context(t), requestIDKey{}, "r-7")

	require.NoError(t, publisher.Publish(request, "first", amqp.Publishing{}))
	receive(t, handled, 3)
	assert.Equal(t, map[string]string{"request-id": "r-7"}, <-ids)

	_, err = timers.Schedule(request, pool, timer.Timer{Destination: "third"})
	require.NoError(t, err)
	receive(t, handled, 1)
	assert.Empty(t, <-ids, "the observer does not see the context of Schedule")
}

func TestEachFailedAttemptIsLoggedWithTheRequestsID(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, _ *timer.Timers) {
		t.Helper()
		var ours, ladders bytes.Buffer
		rabbit := &ladder.Connection{Observer: requestObserver{}, Logger: slog.New(slog.NewTextHandler(&ladders, nil))}
		calls := 0
		handle := func(context.Context, *ladder.Delivery) error {
			calls++
			switch calls {
			case 1:
				return errors.New("no answer")
			case 2:
				return ladder.RetryAfter(time.Minute)
			case 3:
				panic("a bug")
			}
			return nil
		}
		config := ladder.ConsumerConfig{Connection: rabbit, Queue: "mailer", Destinations: []string{"mail"}}
		b.Consume(config, withRequestID(slog.New(slog.NewTextHandler(&ours, nil)), handle))
		request := context.WithValue(t.Context(), requestIDKey{}, "r-7")
		publisher := b.PublisherWith(ladder.PublisherConfig{Connection: rabbit})
		require.NoError(t, publisher.Publish(request, "mail", amqp.Publishing{MessageId: "m-1"}))
		b.Drain()

		assert.Equal(t, 4, calls)
		lines := strings.Split(strings.TrimSpace(ours.String()), "\n")
		require.Len(t, lines, 2)
		assert.Contains(t, lines[0], `request_id=r-7 message_id=m-1 error="no answer"`)
		assert.Contains(t, lines[1], `request_id=r-7 message_id=m-1 error="ladder: handler panicked: a bug"`)
		assert.Contains(t, ladders.String(), "message_id=m-1")
		assert.NotContains(t, ladders.String(), "r-7")
	})
}
