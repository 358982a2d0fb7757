package consuming_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A service is the replicas that consume the queue "work", and the provider that they call.
type service struct {
	ladder.NopObserver

	t           *testing.T
	ladder      *ladder.Ladder
	url         string
	log         fixture.LockedBuffer
	sent        int
	longestWait time.Duration // of a message at the gate, or 0 for the default

	mu            sync.Mutex
	answer        func() error // nil means success
	calls         []call
	done          map[string]int // the successes of each message
	running, most int            // handlers
	losses        int            // of connections
}

// A call is one start of a handler.
type call struct {
	at               time.Time
	replica, id      string
	requeued, copied bool
	tag              uint64 // counts the deliveries of a channel
}

// newService declares the queue. The argument "auto-delete" stands for that property.
func newService(t *testing.T, url string, arguments amqp.Table) *service {
	t.Helper()
	s := &service{t: t, ladder: fixture.Small(t), url: url, done: map[string]int{}}
	_, err := fixture.OpenChannel(t, url).QueueDeclare("work", true, arguments["auto-delete"] == true, false, false, arguments)
	require.NoError(t, err)
	return s
}

// strict returns the arguments of a quorum queue that drops a message at its second requeue.
func strict(more ...string) amqp.Table {
	arguments := amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(1)}
	for _, flag := range more {
		arguments[flag] = true
	}
	return arguments
}

const singleActive = "x-single-active-consumer"

// start runs a replica. A passive one is preceded by one that declares everything.
func (s *service) start(name string, config ladder.ConsumerConfig) (c *ladder.Consumer, stop func() error) {
	s.t.Helper()
	if config.Passive && s.sent == 0 {
		require.NoError(s.t, fixture.Start(s.t, s.ladder, ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "work"}, s.handler(""))())
	}
	c = s.newConsumer(config)
	return c, fixture.StartConsumer(s.t, c, s.handler(name))
}

// newConsumer returns a consumer that reports its log and its connections to the service.
func (s *service) newConsumer(config ladder.ConsumerConfig) *ladder.Consumer {
	s.t.Helper()
	if config.Connection == nil {
		config.Connection = fixture.Patient(s.url)
	}
	config.Queue, config.Connection.Observer, config.Connection.Logger = "work", s, slog.New(slog.NewTextHandler(&s.log, nil))
	c, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(s.t, err)
	fixture.Internals.Subscriber(c).SetPauseInterval(200 * time.Millisecond)
	if s.longestWait > 0 {
		fixture.Internals.Subscriber(c).SetMaxPermitWait(s.longestWait)
	}
	return c
}

func (s *service) handler(replica string) ladder.Handler {
	return func(_ context.Context, d *ladder.Delivery) (err error) {
		s.mu.Lock()
		s.calls = append(s.calls, call{time.Now(), replica, d.MessageId, d.Redelivered, !d.NotBefore.IsZero(), d.DeliveryTag})
		s.running++
		s.most = max(s.most, s.running)
		answer := s.answer
		s.mu.Unlock()
		if answer != nil {
			err = answer()
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running--
		if err == nil {
			s.done[d.MessageId]++
		}
		return err
	}
}

func (s *service) ConnectionLost(ladder.ConnectionEvent) { s.with(func() { s.losses++ }) }

func (s *service) with(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *service) answers(answer func() error) { s.with(func() { s.answer = answer }) }

func (s *service) fails(err error) { s.answers(func() error { return err }) }

func (s *service) list() (calls []call) {
	s.with(func() { calls = slices.Clone(s.calls) })
	return calls
}

// send puts n messages straight into the queue. Their identifiers count from 0.
func (s *service) send(n int) {
	s.t.Helper()
	conn := fixture.OpenConnection(s.t, s.url)
	defer func() { _ = conn.Close() }()
	ch := fixture.ChannelOn(s.t, conn)
	require.NoError(s.t, ch.Confirm(false))
	confirms := make([]*amqp.DeferredConfirmation, n)
	for i := range confirms {
		var err error
		confirms[i], err = ch.PublishWithDeferredConfirm("", "work", true, false, amqp.Publishing{MessageId: fmt.Sprint(s.sent), DeliveryMode: amqp.Persistent})
		require.NoError(s.t, err)
		s.sent++
	}
	for _, confirm := range confirms {
		require.True(s.t, confirm.Wait())
	}
}

// until waits for a condition, which runs with the lock held.
func (s *service) until(what string, holds func() bool) {
	s.t.Helper()
	for end, ok := time.Now().Add(testwait.Limit), false; !ok; time.Sleep(10 * time.Millisecond) {
		s.with(func() { ok = holds() })
		require.True(s.t, time.Now().Before(end), "not in time: %s\n%s", what, &s.log)
	}
}

func (s *service) awaitCalls(n int) {
	s.t.Helper()
	s.until(fmt.Sprint(n, " calls"), func() bool { return len(s.calls) >= n })
}

// awaitAll waits until each message has succeeded.
func (s *service) awaitAll() {
	s.t.Helper()
	s.until(brokertest.LostOrEarly+"all messages are handled", func() bool { return len(s.done) == s.sent })
}

// assertUndisturbed checks that nothing was handled twice, and no connection or channel was lost.
func (s *service) assertUndisturbed() {
	s.t.Helper()
	s.with(func() {
		for id, times := range s.done {
			assert.Equal(s.t, 1, times, "message %s", id)
		}
		assert.Zero(s.t, s.losses)
	})
	for _, text := range []string{"not consuming", "acknowledging or requeueing failed", "level=ERROR"} {
		assert.NotContains(s.t, s.log.String(), text)
	}
}

func (s *service) logged(text string) int { return strings.Count(s.log.String(), text) }

// awaitConsumers waits until a queue has n consumers.
func (s *service) awaitConsumers(queue string, n int) {
	s.t.Helper()
	ch := fixture.OpenChannel(s.t, s.url)
	require.True(s.t, testwait.Poll(testwait.Limit, func() bool {
		q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(s.t, err)
		return q.Consumers == n
	}), "%s never had %d consumers", queue, n)
}
