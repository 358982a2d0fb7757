package docs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
	"github.com/rabbitladder/ladder/ops"
)

// The code of docs/retries.md and docs/reference/consumers.md, and the README's lines for retries.

type order struct{ Number int }

var errLocked = errors.New("busy")

func bill(_ context.Context, o order) error {
	switch o.Number {
	case 1:
		return errLocked
	case 2:
		return errors.New("no money")
	}
	return nil
}

// docs: begin
func handle(ctx context.Context, d *ladder.Delivery) error {
	var o order
	if err := json.Unmarshal(d.Body, &o); err != nil {
		return ladder.Permanent(err) // another attempt would fail too
	}
	err := bill(ctx, o)
	if errors.Is(err, errLocked) {
		return ladder.RetryAfter(time.Minute) // only this message waits
	}
	return err // nil acknowledges the message, and an error retries it
}

// docs: end

// docs: begin
func consumeOrders(ctx context.Context, url string) error {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		return err
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:     &ladder.Connection{URLs: []string{url}},
		Queue:          "orders",
		HandlerTimeout: time.Minute,
	})
	if err != nil {
		return err
	}
	return ladder.Run(ctx, consumer.With(handle))
}

// docs: end

func TestConsumeOrders(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	ctx, stop := context.WithTimeout(t.Context(), 3*testwait.Limit)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- consumeOrders(ctx, url) }()
	waitForConsumer(t, conn, "orders")
	ch, err := conn.Channel()
	require.NoError(t, err)
	failed, err := ch.ConsumeWithContext(ctx, "orders.failed", "", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.PublishWithContext(ctx, "", "orders", false, false, amqp.Publishing{Body: []byte("not JSON")}))
	assert.Equal(t, "not JSON", string((<-failed).Body))
	stop()
	require.NoError(t, <-ended)
}

func replay(ctx context.Context, l *ladder.Ladder, url string) error {
	operator, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{url}}, AllowUnseenPolicies: true})
	if err != nil {
		return err
	}
	defer operator.Close()
	recent := func(d *ladder.Delivery) bool {
		return d.Failure != nil && time.Since(d.Failure.Last) < 24*time.Hour
	}
	result, err := operator.ReplayFailed(ctx, "mailer", recent)
	log.Printf("replayed: %d, could not go back: %v", result.Done, result.Errors)
	return err
}

func ready(mux *http.ServeMux, consumer *ladder.Consumer) {
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := consumer.Healthy(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
}

func limited(url string) ladder.ConsumerConfig {
	return ladder.ConsumerConfig{
		Connection:   &ladder.Connection{URLs: []string{url}},
		Queue:        "mailer",
		Destinations: []string{"email.delivery"},
		QueueArguments: map[string]any{
			"x-delivery-limit":          20,
			"x-dead-letter-exchange":    "",
			"x-dead-letter-routing-key": ladder.FailedQueue("mailer"),
			"x-dead-letter-strategy":    "at-least-once",
			"x-overflow":                "reject-publish",
		},
	}
}

func declare(ctx context.Context, l *ladder.Ladder, connection *ladder.Connection) error {
	operator, err := ops.New(ops.Config{Ladder: l, Connection: connection})
	if err != nil {
		return err
	}
	defer operator.Close()
	return operator.Declare(ctx, ops.ConsumerObjects{Queue: "mailer", Destinations: []string{"email.delivery"}})
}

//nolint:thelper // laddertest.Run is given a test
func TestHandlerOfRetries(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		b.Consume(ladder.ConsumerConfig{Queue: "billing", Destinations: []string{"order"}, Retry: ladder.NoRetry{}}, handle)
		for _, body := range []string{`{"Number": 0}`, `{"Number": 1}`, `{"Number": 2}`, `{`} {
			require.NoError(t, b.Publisher().Publish(t.Context(), "order", amqp.Publishing{Body: []byte(body)}))
		}
		b.Advance(time.Hour)
		var reasons []string
		for _, d := range b.Failed("billing") {
			reasons = append(reasons, d.Failure.Reason)
		}
		assert.Equal(t, []string{"no money", "unexpected end of JSON input"}, reasons)
		postponed := 0
		for _, p := range b.Published() {
			if p.Retry {
				postponed++
				assert.Equal(t, time.Minute, p.Delay)
			}
		}
		assert.InDelta(t, 60, postponed, 1)
	})
}

func TestRetriesOfTheReadme(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	var succeeded []int
	laddertest.Run(t, l, func(_ *testing.T, b *laddertest.Broker) {
		b.Consume(ladder.ConsumerConfig{Queue: "mailer"}, func(_ context.Context, d *ladder.Delivery) error {
			// docs: begin
			if d.Attempt < 3 {
				return fmt.Errorf("attempt %d: the mail server is down", d.Attempt)
			}
			// docs: end
			succeeded = append(succeeded, d.Attempt)
			return nil
		})
		b.Enqueue("mailer", amqp.Publishing{})
		b.Advance(time.Hour)
	})
	assert.Equal(t, []int{3}, succeeded)
}

// TestPassiveConsumerAndReplay has a passive consumer with what the document declares for it, and replays what
// it fails.
func TestPassiveConsumerAndReplay(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testwait.Limit)
	defer cancel()
	l, err := ladder.New(ladder.Config{Unit: 10 * time.Millisecond, Levels: 8})
	require.NoError(t, err)
	require.NoError(t, declare(ctx, l, &ladder.Connection{URLs: []string{url}}))

	outcomes := outcomes{events: make(chan ladder.HandleEvent, 10)}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{url}, Observer: outcomes}, Queue: "mailer", Passive: true, Retry: ladder.FixedSteps{10 * time.Millisecond},
	})
	require.NoError(t, err)
	mux := http.NewServeMux()
	ready(mux, consumer)
	status := func() int {
		answer := httptest.NewRecorder()
		mux.ServeHTTP(answer, httptest.NewRequestWithContext(ctx, http.MethodGet, "/ready", http.NoBody))
		return answer.Code
	}
	require.Equal(t, http.StatusServiceUnavailable, status())

	var claimer laddertest.Claimer
	fails := make(chan bool, 3)
	consuming, stop := context.WithCancel(ctx)
	consumed := make(chan error)
	go func() {
		consumed <- consumer.Run(consuming, middleware.Deduplicate(&claimer, nil)(func(context.Context, *ladder.Delivery) error {
			if <-fails {
				return errors.New("not yet")
			}
			return nil
		}))
	}()
	<-consumer.Ready()
	require.Equal(t, http.StatusOK, status())

	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
	require.NoError(t, err)
	for _, fail := range []bool{true, true, false} {
		fails <- fail
	}
	require.NoError(t, publisher.Publish(ctx, "email.delivery", amqp.Publishing{MessageId: "1"}))
	require.Equal(t, ladder.OutcomeRetried, outcomes.next(t))
	require.Equal(t, ladder.OutcomeFailed, outcomes.next(t))
	require.NoError(t, replay(ctx, l, url))
	require.Equal(t, ladder.OutcomeHandled, outcomes.next(t))
	require.Equal(t, []string{"mailer/1"}, claimer.Completed())
	stop()
	require.NoError(t, <-consumed)
	require.Equal(t, http.StatusServiceUnavailable, status())
	require.NoError(t, publisher.Close(ctx))
}

// TestDeliveryLimit lets RabbitMQ dead-letter a message into the failed queue, and replays it.
func TestDeliveryLimit(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testwait.Limit)
	defer cancel()
	l, err := ladder.New(ladder.Config{Unit: 10 * time.Millisecond, Levels: 8})
	require.NoError(t, err)
	consumer, err := ladder.NewConsumer(l, limited(url))
	require.NoError(t, err)
	declaring, stop := context.WithCancel(ctx)
	declared := make(chan error)
	go func() { declared <- consumer.Run(declaring, handle) }()
	<-consumer.Ready()
	stop()
	require.NoError(t, <-declared)

	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
	require.NoError(t, err)
	require.NoError(t, publisher.Publish(ctx, "email.delivery", amqp.Publishing{MessageId: "deadly"}))
	defer func() { require.NoError(t, publisher.Close(ctx)) }()
	operator, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{url}}, AllowUnseenPolicies: true})
	require.NoError(t, err)
	defer operator.Close()
	var failed *ladder.Delivery
	deliveries := 0
	for failed == nil {
		require.NoError(t, ctx.Err())
		conn, err := amqp.Dial(url)
		require.NoError(t, err)
		ch, err := conn.Channel()
		require.NoError(t, err)
		_, found, err := ch.Get("mailer", false)
		require.NoError(t, err)
		if found {
			deliveries++
		} else if listed, err := operator.ListFailed(ctx, "mailer", 1); len(listed) > 0 {
			require.NoError(t, err)
			failed = listed[0]
			replayed, err := operator.ReplayFailed(ctx, "mailer", nil)
			require.NoError(t, err)
			assert.Equal(t, ops.Result{Done: 1, Unseen: replayed.Unseen}, replayed)
			again, found, err := ch.Get("mailer", true)
			require.NoError(t, err)
			require.True(t, found)
			assert.Equal(t, "email.delivery", l.ParseDelivery(again).Destination)
		}
		require.NoError(t, conn.Close())
	}
	assert.Equal(t, 21, deliveries, "the limit is that of the deliveries after the first")
	assert.Equal(t, "deadly", failed.MessageId)
	assert.Nil(t, failed.Failure)
	assert.Equal(t, "email.delivery", failed.Destination)
}

type outcomes struct {
	ladder.NopObserver
	events chan ladder.HandleEvent
}

func (o outcomes) Handled(_ context.Context, e ladder.HandleEvent) { o.events <- e }

func (o outcomes) next(t *testing.T) ladder.Outcome {
	t.Helper()
	select {
	case e := <-o.events:
		return e.Outcome
	case <-t.Context().Done():
		return ""
	case <-time.After(30 * time.Second):
		t.Fatal("nothing was handled")
		return ""
	}
}
