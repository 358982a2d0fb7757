//go:build !race

package ladderwatermill_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ladderwatermill"
)

// TestFaultUniversalSuite runs Watermill's tests for Pub/Subs, first without delays, then with a
// delay for each message. Each run restarts the broker twice.
func TestFaultUniversalSuite(t *testing.T) { //nolint:paralleltest // it restarts the broker
	broker := brokertest.Private(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := context.WithoutCancel(r.Context())
		if !assert.NoError(t, broker.Stop(ctx)) || !assert.NoError(t, broker.Start(ctx)) {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer server.Close()
	features := tests.Features{
		ConsumerGroups: true, Persistent: true, GuaranteedOrder: true, GuaranteedOrderWithSingleSubscriber: true,
		RestartServiceCommand: []string{os.Args[0], restart, server.URL},
	}
	t.Run("as published", func(t *testing.T) {
		runSuite(t, features, broker.VHost(t), delay.PublisherConfig{AllowNoDelay: true})
	})
	features.GuaranteedOrder = false
	t.Run("delayed", func(t *testing.T) {
		runSuite(t, features, broker.VHost(t), delay.PublisherConfig{
			DefaultDelayGenerator: func(delay.DefaultDelayGeneratorParams) (delay.Delay, error) { return delay.For(time.Second), nil },
		})
	})
}

func runSuite(t *testing.T, features tests.Features, url string, delays delay.PublisherConfig) {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	rabbit := &ladder.Connection{URLs: []string{url}}
	var sent register
	ofGroup := func(t *testing.T, group string) (message.Publisher, message.Subscriber) {
		t.Helper()
		publisher, err := ladderwatermill.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
		require.NoError(t, err)
		delaying, err := delay.NewPublisher(publisher, delays)
		require.NoError(t, err)
		subscriber, err := ladderwatermill.NewSubscriber(l, group, ladder.ConsumerConfig{
			Connection: rabbit, Retry: ladder.ExponentialBackoff{Max: 2 * time.Second, MaxAttempts: -1}, // the suite nacks 300 times
		})
		require.NoError(t, err)
		late := &lateSubscriber{Subscriber: subscriber, sent: &sent}
		late.closed, late.close = context.WithCancel(context.Background())
		t.Cleanup(func() { // the suite forgets one
			assert.NoError(t, publisher.Close())
			assert.NoError(t, late.Close())
		})
		return registered{delaying, &sent}, late
	}
	ofNoGroup := func(t *testing.T) (message.Publisher, message.Subscriber) { t.Helper(); return ofGroup(t, "") }
	tests.TestPubSub(t, features, ofNoGroup, ofGroup)
}

// A register has the time at which Publish returned for each message. TestReconnect fails if it
// receives the last message before it has recorded it as published.
type register struct{ returned sync.Map }

// await waits until 100 ms after Publish returned for m. That time has passed for messages that
// wait in the queue.
func (r *register) await(m *message.Message) {
	for m != nil {
		if at, found := r.returned.Load(m.UUID); found {
			time.Sleep(time.Until(at.(time.Time).Add(100 * time.Millisecond)))
			return
		}
		time.Sleep(time.Millisecond)
	}
}

type registered struct {
	message.Publisher
	sent *register
}

func (p registered) Publish(topic string, messages ...*message.Message) error {
	err := p.Publisher.Publish(topic, messages...)
	for _, m := range messages {
		p.sent.returned.Store(m.UUID, time.Now())
	}
	return err
}

// A lateSubscriber passes each message on after register.await. Watermill's own decorator would
// block in Close forever if it held a message that the test does not read.
type lateSubscriber struct {
	*ladderwatermill.Subscriber
	sent    *register
	closed  context.Context
	close   context.CancelFunc
	passing sync.WaitGroup
}

func (s *lateSubscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	in, err := s.Subscriber.Subscribe(ctx, topic)
	if err != nil {
		return nil, err
	}
	out := make(chan *message.Message)
	s.passing.Go(func() {
		defer close(out)
		for m := range in {
			s.sent.await(m)
			select {
			case out <- m:
			case <-s.closed.Done(): // the subscriber has requeued it
			}
		}
	})
	return out, nil
}

func (s *lateSubscriber) Close() error {
	err := s.Subscriber.Close()
	s.close()
	s.passing.Wait()
	return err
}
