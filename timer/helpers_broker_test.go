package timer_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// levels is the size of the tests' ladders, in which failed messages wait.
const levels = 4

// A mailbox collects the messages of a consumer.
type mailbox struct {
	mu  sync.Mutex
	got []arrival
}

type arrival struct {
	ladder.Delivery
	at time.Time
}

// newMailbox consumes the messages for the destination "mail".
func newMailbox(tb testing.TB, url string) *mailbox {
	tb.Helper()
	m := new(mailbox)
	consume(tb, url, func(_ context.Context, d *ladder.Delivery) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.got = append(m.got, arrival{*d, time.Now()})
		return nil
	})
	return m
}

// all returns the messages so far.
func (m *mailbox) all() []arrival {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.got)
}

// wait waits for n messages and returns all so far.
func (m *mailbox) wait(tb testing.TB, n int) []arrival {
	tb.Helper()
	require.Eventually(tb, func() bool { return len(m.all()) >= n }, testwait.Limit, 5*time.Millisecond)
	return m.all()
}

// A fate says whether a message must be delivered. The zero value allows both.
type fate int

const (
	delivered fate = iota + 1
	undelivered
)

// expect waits until all timers have been sent, and compares the messages with their fates. A
// message must not arrive before it is due.
func (s *site) expect(m *mailbox, fates map[string]fate, due map[string]time.Time) {
	s.Helper()
	require.Eventually(s, func() bool { return s.count("timers")+s.count("outbox") == 0 }, 2*testwait.Limit, 100*time.Millisecond,
		brokertest.LostOrEarly+"timers are left")
	last := s.schedule(timer.Timer{Destination: "mail"}).MessageID
	came := map[string]time.Time{}
	require.Eventually(s, func() bool {
		for _, a := range m.all() {
			if _, again := came[a.MessageId]; !again {
				came[a.MessageId] = a.at
			}
		}
		return !came[last].IsZero()
	}, testwait.Limit, 100*time.Millisecond)
	for id, fate := range fates {
		at, ok := came[id]
		if ok && fate == undelivered {
			s.Errorf("message %s came, but was cancelled or replaced", id)
		}
		if !ok && fate == delivered {
			s.Errorf("%smessage %s did not come", brokertest.LostOrEarly, id)
		}
		if ok && at.Before(due[id]) {
			s.Errorf("%smessage %s came %v early", brokertest.LostOrEarly, id, due[id].Sub(at))
		}
	}
}

// consume handles the messages for the destination "mail" until the test ends.
func consume(tb testing.TB, url string, handler ladder.Handler) {
	tb.Helper()
	consumer, err := ladder.NewConsumer(newLadder(tb), ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{url}}, Queue: "mailer", Destinations: []string{"mail"},
		Concurrency: 16, Prefetch: 200, Retry: ladder.ExponentialBackoff{Max: 2 * time.Second, MaxAttempts: -1},
	})
	require.NoError(tb, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- consumer.Run(ctx, handler) }()
	tb.Cleanup(func() {
		cancel()
		require.NoError(tb, <-done)
	})
	select {
	case <-consumer.Ready():
	case <-time.After(testwait.Limit):
		tb.Fatal("the consumer is not ready")
	}
}

func newLadder(tb testing.TB) *ladder.Ladder {
	tb.Helper()
	l, err := ladder.New(ladder.Config{Levels: levels})
	require.NoError(tb, err)
	return l
}

func newPublisher(tb testing.TB, url string) *ladder.Publisher {
	tb.Helper()
	p, err := ladder.NewPublisher(newLadder(tb), ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, p.Close(context.Background())) })
	return p
}

// bindQueue binds a quorum queue to the destination "mail", and returns a channel to read it with.
func bindQueue(tb testing.TB, url string) *amqp.Channel {
	tb.Helper()
	require.NoError(tb, newPublisher(tb, url).Ping(tb.Context())) // it declares the ladder
	conn, err := amqp.Dial(url)
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(tb, err)
	_, err = ch.QueueDeclare("mail", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(tb, err)
	require.NoError(tb, newLadder(tb).Bind(tb.Context(), ch, "mail", "mail"))
	return ch
}

// bindFullQueue binds the queue "full", which refuses all messages, to the destination "full".
func bindFullQueue(t *testing.T, url string) *amqp.Channel {
	t.Helper()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("full", true, false, false, false, amqp.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
	require.NoError(t, err)
	require.NoError(t, newLadder(t).Bind(t.Context(), ch, "full", "full"))
	return ch
}
