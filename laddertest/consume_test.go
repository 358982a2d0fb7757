//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package laddertest_test

import (
	"context"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
)

// TestDeduplicate publishes a message twice and loses an acknowledgement. Each message is handled
// once.
func TestDeduplicate(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures = 1
		var claimer laddertest.Claimer
		b.Consume(ladder.ConsumerConfig{
			Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.FixedSteps{time.Hour},
		}, middleware.Deduplicate(&claimer, nil)(handler.handle))
		first, err := claimer.Claim(t.Context(), "mails/id-held", "other")
		require.NoError(t, err)
		require.True(t, first)

		publish(t, b, "mail.due", 0, "fails once")
		publish(t, b, "mail.due", time.Minute, "twice")
		publish(t, b, "mail.due", 2*time.Minute, "twice")
		publish(t, b, "mail.due", 3*time.Minute, "held")
		b.Advance(time.Minute)
		b.LoseAcks(1)
		b.Advance(2*time.Minute + 55*time.Second)
		require.Len(t, handler.seen, 2)
		assert.Equal(t, []string{"mails/id-twice"}, claimer.Completed())
		require.NoError(t, claimer.Release(t.Context(), "mails/id-held", "other"))
		b.Drain()
		assert.Equal(t, []record{
			{0, "mails", "fails once", 1, 0},
			{time.Minute, "mails", "twice", 1, 0},
			{4 * time.Minute, "mails", "held", 1, 0}, // the claim is tried every ten seconds
			{time.Hour, "mails", "fails once", 2, 0},
		}, handler.seen)
		assert.Equal(t, []string{"mails/id-fails once", "mails/id-held", "mails/id-twice"}, claimer.Completed())
		assert.Empty(t, b.Failed("mails"))
	})
}

func TestLoseAcks(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures = 1
		var observer observer
		var redelivered []bool
		b.Consume(ladder.ConsumerConfig{
			Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.FixedSteps{time.Minute}, Connection: &ladder.Connection{Observer: &observer},
		}, func(ctx context.Context, d *ladder.Delivery) error {
			redelivered = append(redelivered, d.Redelivered)
			assert.NotContains(t, d.Headers, "x-delivery-count")
			return handler.handle(ctx, d)
		})
		publish(t, b, "mail.due", 0, "hello")
		b.LoseAcks(2)
		b.Drain()
		assert.Equal(t, []time.Duration{0, 0, 0, time.Minute}, handler.instants(), "the retry was sent before the acknowledgement was lost")
		assert.Equal(t, []bool{false, true, true, false}, redelivered)
		require.Len(t, observer.handled, 4)
		assert.Equal(t, ladder.OutcomeLost, observer.handled[0].Outcome)
		require.ErrorIs(t, observer.handled[0].SettleErr, ladder.ErrConnectionLost)
		assert.Equal(t, ladder.OutcomeLost, observer.handled[1].Outcome)
		assert.Equal(t, ladder.OutcomeHandled, observer.handled[2].Outcome)
	})
}

func TestHandlerTimeout(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		b.Consume(ladder.ConsumerConfig{
			Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.FixedSteps{time.Minute}, HandlerTimeout: 30 * time.Second,
		}, func(ctx context.Context, d *ladder.Delivery) error {
			_ = handler.handle(ctx, d)
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-time.After(time.Hour):
				return nil
			}
		})
		publish(t, b, "mail.due", 0, "hello")
		b.Drain()
		assert.Equal(t, []time.Duration{0, 90 * time.Second}, handler.instants())
		require.Len(t, b.Failed("mails"), 1)
		assert.Equal(t, context.DeadlineExceeded.Error(), b.Failed("mails")[0].Failure.Reason)
		assert.Equal(t, 2*time.Minute, time.Since(handler.start))
	})
}

// An observer records events.
type observer struct {
	ladder.NopObserver
	published []ladder.PublishEvent
	handled   []ladder.HandleEvent
}

func (o *observer) Published(_ context.Context, e ladder.PublishEvent) {
	o.published = append(o.published, e)
}

func (o *observer) Handled(_ context.Context, e ladder.HandleEvent) { o.handled = append(o.handled, e) }

func TestObserver(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		var observer observer
		began := time.Now().UTC()
		handler := newRecorder()
		handler.failures = 2
		b.Consume(ladder.ConsumerConfig{
			Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.FixedSteps{time.Minute, time.Minute}, Connection: &ladder.Connection{Observer: &observer},
		}, func(ctx context.Context, d *ladder.Delivery) error {
			time.Sleep(time.Second)
			return handler.handle(ctx, d)
		})
		p := b.PublisherWith(ladder.PublisherConfig{Connection: &ladder.Connection{Observer: &observer}})
		require.NoError(t, p.PublishDelayed(t.Context(), "mail.due", 5*time.Second, amqp.Publishing{MessageId: "m"}))
		b.Drain()
		assert.Equal(t, []ladder.PublishEvent{{Destination: "mail.due", MessageID: "m", Level: 2, Hops: 2, Attempts: 1}}, observer.published)
		want := ladder.HandleEvent{
			Queue: "mails", Destination: "mail.due", MessageID: "m", Attempt: 1, Duration: time.Second,
			Outcome: ladder.OutcomeRetried, RetryDelay: time.Minute, Err: errDown,
		}
		due := []time.Time{began.Add(5 * time.Second), began.Add(66 * time.Second), began.Add(127 * time.Second)}
		want.NotBefore = due[0]
		second, third := want, want
		second.NotBefore, third.NotBefore = due[1], due[2]
		second.Attempt, third.Attempt = 2, 3
		third.Outcome, third.RetryDelay, third.Err = ladder.OutcomeHandled, 0, nil
		for i := range observer.handled {
			observer.handled[i].NotBefore = observer.handled[i].NotBefore.UTC()
		}
		assert.Equal(t, []ladder.HandleEvent{want, second, third}, observer.handled)
	})
}

// TestDeliveryLooksReal compares a delivery with one of RabbitMQ.
func TestDeliveryLooksReal(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		when := time.Date(2030, 1, 2, 3, 4, 5, 678, time.UTC)
		var got *ladder.Delivery
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, func(_ context.Context, d *ladder.Delivery) error {
			got = d
			assert.NoError(t, d.Ack(false))
			return nil
		})
		time.Sleep(1500 * time.Millisecond)
		require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "mail.due", 6*time.Second, amqp.Publishing{
			Headers:  amqp.Table{"int": 1, "table": amqp.Table{"time": when}, "bytes": []byte("b"), "x-death": []any{}, "ladder-x": true},
			Priority: 3, ContentType: "text/plain", CorrelationId: "c", ReplyTo: "r", Type: "t", AppId: "a", Expiration: "",
		}))
		b.Drain()
		require.NotNil(t, got)
		start := got.NotBefore.Add(-7500 * time.Millisecond)
		assert.Equal(t, amqp.Table{
			"int": int64(1), "table": amqp.Table{"time": time.Unix(when.Unix(), 0)}, "bytes": []byte("b"),
			ladder.HeaderNotBefore: start.Add(7500 * time.Millisecond).UnixMilli(),
		}, got.Headers)
		assert.NotEmpty(t, got.MessageId)
		assert.Equal(t, time.Unix(start.Unix()+1, 0), got.Timestamp)
		assert.Equal(t, amqp.Persistent, got.DeliveryMode)
		assert.Equal(t, "ladder.25x1s.level-entry.mails", got.Exchange)
		assert.Equal(t, strings.Repeat("0.", 22)+"1.1.0.mail.due", got.RoutingKey)
		assert.Equal(t, []byte{}, got.Body)
		assert.Equal(t, uint64(1), got.DeliveryTag)
		assert.NotEmpty(t, got.ConsumerTag)
		assert.Equal(t, []any{uint8(3), "text/plain", "c", "r", "t", "a"}, []any{got.Priority, got.ContentType, got.CorrelationId, got.ReplyTo, got.Type, got.AppId})
	})
}

// TestPanic shows that a panic counts as a failed attempt.
func TestPanic(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.NoRetry{}}, func(context.Context, *ladder.Delivery) error {
			panic("no such template")
		})
		publish(t, b, "mail.due", 0, "hello")
		b.Drain()
		require.Len(t, b.Failed("mails"), 1)
		assert.Contains(t, b.Failed("mails")[0].Failure.Reason, "no such template")
	})
}
