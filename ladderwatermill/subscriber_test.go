package ladderwatermill_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderwatermill"
)

var errTest = errors.New("a handler's error")

func receive[T any](t *testing.T, from <-chan T) T {
	t.Helper()
	select {
	case value, open := <-from:
		require.True(t, open, "the channel is closed")
		return value
	case <-time.After(testwait.Limit):
		require.Fail(t, "nothing came")
		panic("unreachable")
	}
}

// A site is a virtual host with a fast ladder and a publisher.
type site struct {
	*testing.T
	ladder    *ladder.Ladder
	rabbit    *ladder.Connection
	publisher *ladderwatermill.Publisher
}

func newSite(t *testing.T, url string) *site {
	t.Helper()
	l, err := ladder.New(ladder.Config{Unit: 10 * time.Millisecond, Levels: 12})
	require.NoError(t, err)
	s := &site{T: t, ladder: l, rabbit: &ladder.Connection{URLs: []string{url}}}
	s.publisher, err = ladderwatermill.NewPublisher(l, ladder.PublisherConfig{Connection: s.rabbit})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.publisher.Close()) })
	return s
}

func (s *site) subscriber(group string, config ladder.ConsumerConfig) *ladderwatermill.Subscriber {
	s.Helper()
	config.Connection = s.rabbit
	subscriber, err := ladderwatermill.NewSubscriber(s.ladder, group, config)
	require.NoError(s, err)
	s.Cleanup(func() { assert.NoError(s, subscriber.Close()) })
	return subscriber
}

func (s *site) subscribe(topic string, config ladder.ConsumerConfig) <-chan *message.Message {
	s.Helper()
	messages, err := s.subscriber("", config).Subscribe(s.Context(), topic)
	require.NoError(s, err)
	return messages
}

func (s *site) publish(topic, id string) {
	s.Helper()
	require.NoError(s, s.publisher.Publish(topic, message.NewMessage(id, []byte("body"))))
}

// channel opens a channel on a new connection.
func (s *site) channel() *amqp.Channel {
	s.Helper()
	connection, err := amqp.Dial(s.rabbit.URLs[0])
	require.NoError(s, err)
	s.Cleanup(func() { assert.NoError(s, connection.Close()) })
	channel, err := connection.Channel()
	require.NoError(s, err)
	return channel
}

// route runs a Router with one handler, until the returned function is called.
func (s *site) route(config ladder.ConsumerConfig, handler message.HandlerFunc, middlewares ...message.HandlerMiddleware) (stop func()) {
	s.Helper()
	router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
	require.NoError(s, err)
	router.AddMiddleware(middlewares...)
	publisher, err := ladderwatermill.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.rabbit})
	require.NoError(s, err)
	router.AddHandler("handler", "work", s.subscriber("", config), "produced", publisher, handler)
	ended := make(chan error, 1)
	go func() { ended <- router.Run(context.WithoutCancel(s.Context())) }()
	<-router.Running()
	return func() {
		s.Helper()
		assert.NoError(s, router.Close())
		assert.NoError(s, receive(s.T, ended))
	}
}

// TestDelays repeats the cases from the tests of Watermill's delay component, with real messages.
func TestDelays(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	require.NoError(t, s.subscriber("", ladder.ConsumerConfig{}).SubscribeInitialize("work"))
	withDefault, err := delay.NewPublisher(s.publisher, delay.PublisherConfig{
		DefaultDelayGenerator: func(delay.DefaultDelayGeneratorParams) (delay.Delay, error) {
			return delay.For(500 * time.Millisecond), nil
		},
	})
	require.NoError(t, err)
	due := map[string]time.Time{}
	send := func(id string, wait time.Duration, prepare func(*message.Message)) {
		m := message.NewMessage(id, nil)
		due[id] = time.Now().Add(wait)
		prepare(m)
		require.NoError(t, withDefault.Publish("work", m))
	}
	send("by default", 500*time.Millisecond, func(*message.Message) {})
	for i := range 20 {
		wait := time.Duration(100+110*i) * time.Millisecond
		send(fmt.Sprintf("for %v", wait), wait, func(m *message.Message) { delay.Message(m, delay.For(wait)) })
		send(fmt.Sprintf("until %v", wait), wait, func(m *message.Message) { delay.Message(m, delay.Until(due[m.UUID])) })
		send(fmt.Sprintf("in the context %v", wait), wait, func(m *message.Message) {
			m.SetContext(delay.WithContext(context.Background(), delay.For(wait)))
		})
	}
	messages := s.subscribe("work", ladder.ConsumerConfig{})
	for len(due) > 0 {
		m := receive(t, messages)
		if early := time.Until(due[m.UUID]); early > 0 {
			assert.Fail(t, brokertest.LostOrEarly+m.UUID+" came early", "by %v", early)
		}
		assert.Empty(t, m.Metadata, "who passes the message on does not want the delay again")
		delete(due, m.UUID)
		m.Ack()
	}
}

func TestDelayOnError(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	type attempt struct {
		number int
		last   string
		at     time.Time
	}
	attempts := make(chan attempt, 10)
	onError := middleware.DelayOnError{InitialInterval: 200 * time.Millisecond, MaxInterval: time.Second, Multiplier: 2}
	stop := s.route(ladder.ConsumerConfig{Retry: ladder.ExponentialBackoff{MaxAttempts: 5}}, func(m *message.Message) ([]*message.Message, error) {
		attempts <- attempt{ladderwatermill.DeliveryOf(m).Attempt, m.Metadata.Get(delay.DelayedForKey), time.Now()}
		return nil, errTest
	}, ladderwatermill.PassErrors, onError.Middleware)
	defer stop()
	s.publish("work", "m")
	var before time.Time
	for i, last := range []string{"", "200ms", "400ms", "800ms", "1s"} {
		a := receive(t, attempts)
		assert.Equal(t, i+1, a.number)
		assert.Equal(t, last, a.last)
		if wait, err := time.ParseDuration(last); err == nil {
			assert.GreaterOrEqual(t, a.at.Sub(before), wait, brokertest.LostOrEarly+"a retry came early")
		}
		before = a.at
	}
	failed := s.take("work.failed")
	assert.Equal(t, "asks for a retry in 1s: "+errTest.Error(), failed.Failure.Reason, "the number of attempts counts")
}

// take waits for a message in a queue and removes it.
func (s *site) take(queue string) *ladder.Delivery {
	s.Helper()
	channel := s.channel()
	var err error
	var d amqp.Delivery
	require.Eventually(s, func() bool {
		var found bool
		d, found, err = channel.Get(queue, true)
		return err != nil || found
	}, testwait.Limit, 20*time.Millisecond)
	require.NoError(s, err)
	return s.ladder.ParseDelivery(d)
}

// TestHandlerNacks has a handler that nacks the message itself, before DelayOnError changes it.
func TestHandlerNacks(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	onError := middleware.DelayOnError{InitialInterval: 10 * time.Millisecond, MaxInterval: time.Second, Multiplier: 1}
	stop := s.route(ladder.ConsumerConfig{Retry: ladder.ExponentialBackoff{MaxAttempts: 3}}, func(m *message.Message) ([]*message.Message, error) {
		m.Nack()
		time.Sleep(10 * time.Millisecond)
		return nil, errTest
	}, ladderwatermill.PassErrors, onError.Middleware)
	defer stop()
	s.publish("work", "m")
	assert.Equal(t, "asks for a retry in 10ms: "+errTest.Error(), s.take("work.failed").Failure.Reason)
}

func TestPassErrors(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	attempts := make(chan int, 10)
	stop := s.route(ladder.ConsumerConfig{FailedQueue: "dead"}, func(m *message.Message) ([]*message.Message, error) {
		attempts <- ladderwatermill.DeliveryOf(m).Attempt
		if len(attempts) < 3 {
			return nil, fmt.Errorf("busy: %w", ladder.RetryAfter(10*time.Millisecond))
		}
		return nil, ladder.Permanent(errTest)
	}, ladderwatermill.PassErrors)
	defer stop()
	s.publish("work", "m")
	assert.Equal(t, errTest.Error(), s.take("dead").Failure.Reason)
	assert.Len(t, attempts, 3)
	for range 3 {
		assert.Equal(t, 1, <-attempts, "RetryAfter counts no attempt")
	}
}

// TestUnavailable has an outage that lasts for more calls than the message has attempts.
// DelayOnError makes the subscriber wrap the error.
func TestUnavailable(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	attempts := make(chan int, 10)
	var calls atomic.Int32
	onError := middleware.DelayOnError{InitialInterval: 10 * time.Millisecond, MaxInterval: time.Second, Multiplier: 1}
	stop := s.route(ladder.ConsumerConfig{Retry: ladder.ExponentialBackoff{MaxAttempts: 2}}, func(m *message.Message) ([]*message.Message, error) {
		attempts <- ladderwatermill.DeliveryOf(m).Attempt
		if calls.Add(1) < 3 {
			return nil, ladder.UnavailableFor(errTest, 10*time.Millisecond)
		}
		return nil, nil
	}, ladderwatermill.PassErrors, onError.Middleware)
	defer stop()
	s.publish("work", "m")
	for _, want := range []int{1, 2, 2} {
		assert.Equal(t, want, receive(t, attempts), "a probe counts no attempt")
	}
}

func TestKey(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	calls := make(chan string, 10)
	key := func(d *ladder.Delivery) string { return fmt.Sprint(d.Headers["customer"]) }
	stop := s.route(ladder.ConsumerConfig{Key: key}, func(m *message.Message) ([]*message.Message, error) {
		calls <- m.Metadata.Get("customer")
		return nil, ladder.UnavailableFor(errTest, time.Hour)
	}, ladderwatermill.PassErrors)
	defer stop()
	for _, customer := range []string{"ann", "bob", "eve"} {
		for range 3 {
			m := message.NewMessage(watermill.NewUUID(), nil)
			m.Metadata.Set("customer", customer)
			require.NoError(t, s.publisher.Publish("work", m))
		}
		assert.Equal(t, customer, receive(t, calls), "each key gets one call, and is then held")
	}
}

// TestRateLimit allows one message an hour, which each topic gets.
func TestRateLimit(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	subscriber := s.subscriber("", ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 1, Per: time.Hour}})
	for _, topic := range []string{"mail", "sms"} {
		messages, err := subscriber.Subscribe(t.Context(), topic)
		require.NoError(t, err)
		s.publish(topic, "first")
		s.publish(topic, "second")
		receive(t, messages).Ack()
		select {
		case m := <-messages:
			require.Fail(t, "it did not wait for its turn", m.UUID)
		case <-time.After(300 * time.Millisecond): // time for an unexpected event
		}
	}
}

// TestMaxAge ends the retries of the default policy, which has no limit.
func TestMaxAge(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	stop := s.route(ladder.ConsumerConfig{MaxAge: 500 * time.Millisecond}, func(*message.Message) ([]*message.Message, error) {
		return nil, errTest
	})
	defer stop()
	s.publish("work", "m")
	assert.Contains(t, s.take("work.failed").Failure.Reason, ladder.ErrTooOld.Error())
}

// TestForeignMessages consumes a queue of watermill-amqp, with messages that did not pass a ladder.
func TestForeignMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	channel := s.channel()
	_, err := channel.QueueDeclare("work_billing", true, false, false, false, nil)
	require.NoError(t, err)
	publish := func(p amqp.Publishing) {
		require.NoError(t, channel.PublishWithContext(t.Context(), "", "work_billing", false, false, p))
	}
	publish(amqp.Publishing{Headers: amqp.Table{"_watermill_message_uuid": "uuid", "key": "value", delay.DelayedForKey: "1h"}, Body: []byte("of watermill-amqp")})
	publish(amqp.Publishing{MessageId: "id", Headers: amqp.Table{"number": int32(5), "bytes": []byte("b"), "true": true, "list": []any{"a", int64(1)}}})
	publish(amqp.Publishing{})
	messages, err := s.subscriber("billing", ladder.ConsumerConfig{}).Subscribe(t.Context(), "work")
	require.NoError(t, err)
	s.publish("work", "ours")
	for _, want := range []struct {
		uuid, body string
		metadata   message.Metadata
	}{
		{"uuid", "of watermill-amqp", message.Metadata{"key": "value"}},
		{"id", "", message.Metadata{"number": "5", "bytes": "b", "true": "true", "list": "[a 1]"}},
		{"", "", message.Metadata{}},
		{"ours", "body", message.Metadata{}},
	} {
		m := receive(t, messages)
		assert.Equal(t, want.uuid, m.UUID)
		assert.Equal(t, want.body, string(m.Payload))
		assert.Equal(t, want.metadata, m.Metadata)
		m.Ack()
	}
}

func TestSubscriptionsShareConnections(t *testing.T) {
	t.Parallel()
	proxy, url := brokertest.Proxied(t, brokertest.VHost(t))
	s := newSite(t, url)
	subscriber := s.subscriber("", ladder.ConsumerConfig{})
	var all []<-chan *message.Message
	for i := range 50 {
		messages, err := subscriber.Subscribe(t.Context(), fmt.Sprint("topic-", i))
		require.NoError(t, err)
		all = append(all, messages)
	}
	for i, messages := range all {
		topic := fmt.Sprint("topic-", i)
		s.publish(topic, topic)
		m := receive(t, messages)
		assert.Equal(t, topic, m.UUID)
		m.Ack()
	}
	assert.Equal(t, 2, proxy.Connections(), "one publishes and one consumes")
	began := time.Now()
	_, err := s.subscriber("", ladder.ConsumerConfig{}).Subscribe(t.Context(), "topic-1")
	require.NoError(t, err)
	t.Logf("one more took %v", time.Since(began))
}

// TestClose closes a subscriber right after a message was acked, and while another is unsettled.
func TestClose(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	require.NoError(t, s.subscriber("", ladder.ConsumerConfig{}).SubscribeInitialize("work"))
	for _, id := range []string{"acked", "not settled"} {
		s.publish("work", id)
		subscriber := s.subscriber("", ladder.ConsumerConfig{ShutdownTimeout: time.Second})
		messages, err := subscriber.Subscribe(t.Context(), "work")
		require.NoError(t, err)
		m := receive(t, messages)
		require.Equal(t, id, m.UUID, "what was acked does not come again")
		require.NoError(t, m.Context().Err())
		if id == "acked" {
			m.Ack()
		}
		require.NoError(t, subscriber.Close())
		require.Error(t, m.Context().Err())
		_, open := <-messages
		assert.False(t, open)
		_, err = subscriber.Subscribe(t.Context(), "work")
		require.ErrorIs(t, err, ladder.ErrClosed)
		require.NoError(t, subscriber.Close())
	}
	back := s.take("work")
	assert.Equal(t, "not settled", back.MessageId)
	assert.Equal(t, 1, back.Attempt, "no attempt has failed")
}

// TestPassOn has a handler that returns its message, whose context ends with the handler.
func TestPassOn(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	require.NoError(t, s.subscriber("", ladder.ConsumerConfig{}).SubscribeInitialize("produced"))
	stop := s.route(ladder.ConsumerConfig{}, message.PassthroughHandler, middleware.Timeout(testwait.Limit))
	defer stop()
	m := message.NewMessage("m", nil)
	delay.Message(m, delay.For(100*time.Millisecond))
	require.NoError(t, s.publisher.Publish("work", m))
	assert.Equal(t, "m", s.take("produced").MessageId)
}

// TestShutdownTimeout closes a Router while its handler is running.
func TestShutdownTimeout(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	require.NoError(t, s.subscriber("", ladder.ConsumerConfig{}).SubscribeInitialize("produced"))
	begun, release := make(chan context.Context, 1), make(chan struct{})
	stop := s.route(ladder.ConsumerConfig{ShutdownTimeout: 2 * testwait.Limit}, func(m *message.Message) ([]*message.Message, error) {
		begun <- m.Context()
		<-release
		return message.Messages{message.NewMessage("result", nil)}, m.Context().Err()
	})
	s.publish("work", "m")
	ctx := receive(t, begun)
	stopped := make(chan struct{})
	go func() { stop(); close(stopped) }()
	select {
	case <-stopped:
		require.Fail(t, "the Router did not wait")
	case <-ctx.Done():
		require.Fail(t, "the handler was interrupted")
	case <-time.After(300 * time.Millisecond): // time for an unexpected event
	}
	close(release)
	<-stopped
	assert.Equal(t, "result", s.take("produced").MessageId)
	s.publish("work", "next")
	assert.Equal(t, "next", s.take("work").MessageId, "the first does not come again")
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	for field, config := range map[string]ladder.ConsumerConfig{
		"Queue":          {Queue: "q"},
		"Destinations":   {Destinations: []string{"d"}},
		"Bindings":       {Bindings: []ladder.ExchangeBinding{{Exchange: "shop"}}},
		"HandlerTimeout": {HandlerTimeout: time.Second},
		"Retry[0] 60ns":  {Retry: ladder.FixedSteps{60}},
		"Retry.Max":      {Retry: ladder.ExponentialBackoff{Max: -1}},
		"Concurrency":    {Concurrency: -1},
	} {
		config.Connection = s.rabbit
		_, err := ladderwatermill.NewSubscriber(s.ladder, "", config)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig, field)
		require.ErrorContains(t, err, field)
	}
	_, err := ladderwatermill.NewPublisher(s.ladder, ladder.PublisherConfig{})
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	_, err = s.subscriber("", ladder.ConsumerConfig{}).Subscribe(t.Context(), "a.#")
	require.ErrorIs(t, err, ladder.ErrInvalidDestination)

	err = s.subscriber("", ladder.ConsumerConfig{}).SubscribeInitialize("work.failed")
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	require.ErrorContains(t, err, "consumer group")

	m := message.NewMessage("m", nil)
	m.Metadata.Set(delay.DelayedForKey, "soon")
	err = s.publisher.Publish("work", message.NewMessage("fine", nil), m)
	require.ErrorIs(t, err, ladder.ErrInvalidMessage)
	assert.ErrorContains(t, err, `"soon"`)
}

// TestCloseWithoutBroker closes a subscriber that waits for the broker.
func TestCloseWithoutBroker(t *testing.T) {
	t.Parallel()
	proxy, url := brokertest.Proxied(t, brokertest.VHost(t))
	proxy.Refuse()
	s := newSite(t, url)
	subscriber := s.subscriber("", ladder.ConsumerConfig{})
	result := make(chan error, 1)
	go func() {
		_, err := subscriber.Subscribe(context.Background(), "work")
		result <- err
	}()
	select {
	case err := <-result:
		require.Fail(t, "it did not wait", "%v", err)
	case <-time.After(300 * time.Millisecond): // time for an unexpected event
	}
	require.NoError(t, subscriber.Close())
	require.ErrorIs(t, receive(t, result), ladder.ErrNotConnected)
}
