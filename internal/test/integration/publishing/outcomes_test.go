package publishing_test

import (
	"context"
	"errors"
	"fmt"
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

func shortly(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	t.Cleanup(cancel)
	return ctx
}

func TestObserverIsToldOutcomes(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, ladder.Config{Name: "observed", Levels: 5}), brokertest.VHost(t)
	o := &fixture.Outcomes{}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 11*time.Second, amqp.Publishing{}))
	require.Error(t, p.PublishDelayed(testwait.Context(t), "work", time.Hour, amqp.Publishing{}))
	events, names := o.Seen()
	require.Len(t, events, 3)
	for i := range events {
		assert.Positive(t, events[i].Duration)
	}
	level, hops, held := 3, 3, brokertest.UsesHolding(t, l, url)
	if held {
		level, hops = -1, 1
	}
	assert.Equal(t, []bool{false, held, false}, []bool{events[0].Held, events[1].Held, events[2].Held})
	assert.Equal(t, []int{-1, level, -1}, []int{events[0].Level, events[1].Level, events[2].Level})
	assert.Equal(t, []int{0, hops, 0}, []int{events[0].Hops, events[1].Hops, events[2].Hops})
	assert.Equal(t, []int{1, 1, 0}, []int{events[0].Attempts, events[1].Attempts, events[2].Attempts})
	require.NoError(t, errors.Join(events[0].Err, events[1].Err))
	require.ErrorIs(t, events[2].Err, ladder.ErrDelayTooLong)
	assert.Equal(t, []string{"up"}, names)
}

// TestPassivePublisherNeedsWritePermissionAlone also shows that the publisher declares nothing,
// because the user has no permission to.
func TestPassivePublisherNeedsWritePermissionAlone(t *testing.T) {
	t.Parallel()
	l, target, got := fixture.Declared(t)
	restricted := fixture.AsUser(t, target, "^$", `^small\.5x10ms\.(level-\d\d|delivery)$`, "^$")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(restricted), Passive: true})
	require.NoError(t, p.PublishBatch(testwait.Context(t), fixture.Make20(t)))
	got.WaitFor(t, 20)

	err := connect(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(restricted)})
	require.ErrorIs(t, err, ladder.ErrAccessRefused, "an active one needs configure permission")
	assert.NotContains(t, err.Error(), "secret")
}

func TestPublishWithoutPermission(t *testing.T) {
	t.Parallel()
	l, target, _ := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(fixture.AsUser(t, target, "^$", "^$", "^$")), Passive: true})
	err := p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{})
	require.ErrorIs(t, err, ladder.ErrAccessRefused)
	assert.True(t, ladder.SafeToRetry(err))
}

func TestPassivePublisherWithoutLadder(t *testing.T) {
	t.Parallel()
	// Seconds, so that a message that is sent again still enters at its level.
	l, url := fixture.MustLadder(t, ladder.Config{Name: "partly", Levels: 9}), brokertest.VHost(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Passive: true})
	err := p.PublishDelayed(testwait.Context(t), "work", 3*time.Second, amqp.Publishing{})
	require.ErrorIs(t, err, ladder.ErrTopologyMissing)
	assert.ErrorContains(t, err, l.Level(1))
	assert.True(t, ladder.SafeToRetry(err))

	// A part of the ladder is missing. Messages that do not need it still get through.
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	got := fixture.Collect(t, fixture.OpenChannel(t, url), l, "work")
	require.NoError(t, ch.ExchangeDelete(l.Level(8), false, false))
	var publishing sync.WaitGroup
	ctx := testwait.Context(t)
	for i := range 40 {
		publishing.Go(func() {
			delay := time.Second
			if i%10 == 0 {
				delay = l.Horizon()
			}
			err := p.PublishDelayed(ctx, "work", delay, amqp.Publishing{})
			if i%10 == 0 {
				assert.ErrorIs(t, err, ladder.ErrTopologyMissing)
			} else {
				assert.NoError(t, err)
			}
		})
	}
	publishing.Wait()
	got.WaitFor(t, 36)
}

// TestActivePublisherHeals removes the ladder while a publisher uses it.
func TestActivePublisherHeals(t *testing.T) {
	t.Parallel()
	l, url, _ := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	ch := fixture.OpenChannel(t, url)
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	require.NoError(t, l.Remove(testwait.Context(t), ch, ladder.Force()))
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 30*time.Millisecond, amqp.Publishing{}))
	fixture.RequireDeclared(t, l, ch)
	fixture.WaitForCount(t, url, l.ParkingQueue(), 1)
}

func TestPublishReturned(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	// Seconds, so that a message that waits to be written keeps its level.
	l, url := fixture.MustLadder(t, ladder.Config{Name: "unbound", Levels: 5}), brokertest.VHost(t)
	brokertest.UseLevels(t, url)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	got := fixture.Collect(t, fixture.OpenChannel(t, url), l, "work")
	unbind := func() {
		for _, b := range l.Topology().Bindings {
			if b.Target == ladder.ToExchange {
				require.NoError(t, ch.ExchangeUnbind(b.Destination, b.Key, b.Source, false, nil))
			} else {
				require.NoError(t, ch.QueueUnbind(b.Destination, b.Key, b.Source, nil))
			}
		}
	}
	unbind()
	passive := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Passive: true})
	// Levels have no bindings, and the unroutable exchange is missing. The delivery exchange still
	// has its destination.
	batch := make([]ladder.Message, 60)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: time.Duration(i%3) * time.Second}
		batch[i].Publishing.MessageId = "the same for all"
	}
	err := passive.PublishBatch(testwait.Context(t), batch)
	var failed *ladder.BatchError
	require.ErrorAs(t, err, &failed)
	require.Len(t, failed.Failed, 40)
	for _, f := range failed.Failed {
		assert.NotZero(t, f.Index%3, "message %d has a route", f.Index)
		require.ErrorIs(t, f.Err, ladder.ErrUnroutable)
		assert.True(t, ladder.SafeToRetry(f.Err))
	}
	require.Eventually(t, func() bool { return len(got.List()) == 20 }, testwait.Limit, 10*time.Millisecond)

	// An active publisher declares again and sends the message once more.
	active := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	unbind()
	require.NoError(t, active.PublishDelayed(testwait.Context(t), "work", time.Second, amqp.Publishing{}))
}

func TestPublishNacked(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, ladder.Config{Name: "full", Unit: time.Hour, Levels: 3}), brokertest.VHost(t)
	broker := brokertest.For(t).Broker
	if !broker.Holds() {
		brokertest.UseLevels(t, url) // the messages of a stand-in do not count towards a limit
	}
	require.NoError(t, broker.SetPolicy(testwait.Context(t), fixture.VHostOf(t, url), "limit", brokertest.Policy{Pattern: `(level-01|hold-\d)$`, ApplyTo: "queues", Definition: map[string]any{"max-length": 1}}))
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	// A queue rejects messages only after it has noticed that it is over its limit.
	deadline := time.Second
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), deadline)
		defer cancel()
		err := p.PublishDelayed(ctx, "work", 2*time.Hour, amqp.Publishing{})
		if err == nil || (errors.Is(err, ladder.ErrOutcomeUnknown) && !errors.Is(err, ladder.ErrNacked)) {
			return false // not full yet, or the deadline came while an attempt had no answer yet
		}
		var publish *ladder.PublishError
		require.ErrorAs(t, err, &publish)
		if publish.Attempts < 2 { // it must be tried again, but a busy broker needs longer
			deadline *= 2
			return false
		}
		require.ErrorIs(t, err, ladder.ErrNacked)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		return assert.True(t, ladder.SafeToRetry(err))
	}, testwait.Limit, 10*time.Millisecond)
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", time.Hour, amqp.Publishing{}), "other levels take messages")
}

// TestPublishNackedByOneOfTwo sends to a destination with two queues, one of which is full. The
// other one has the message, so a retry is not safe.
func TestPublishNackedByOneOfTwo(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url, got := fixture.Declared(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare("full", true, false, false, false, amqp.Table{"x-queue-type": "classic", "x-max-length": int64(1), "x-overflow": "reject-publish"})
	require.NoError(t, err)
	require.NoError(t, l.Bind(testwait.Context(t), ch, "full", "work"))
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	var before int
	// Repeat until the queue has noticed that it is full, and no attempt is waiting at the
	// deadline.
	require.Eventually(t, func() bool {
		before = len(got.List())
		err = p.PublishDelayed(shortly(t), "work", 0, amqp.Publishing{MessageId: "one of two"})
		return errors.Is(err, ladder.ErrNacked)
	}, testwait.Limit, 10*time.Millisecond)
	require.ErrorIs(t, err, ladder.ErrOutcomeUnknown)
	assert.False(t, ladder.SafeToRetry(err))
	require.Eventually(t, func() bool { return len(got.List()) > before }, testwait.Limit, 10*time.Millisecond)
}

// TestDeclareWithoutPermissionToBind checks that a refused binding is reported, although Declare
// does not wait for each answer.
func TestDeclareWithoutPermissionToBind(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	restricted := fixture.AsUser(t, url, ".*", ".*", "^$")
	for range 10 {
		err := fixture.MustLadder(t, ladder.Config{}).Declare(testwait.Context(t), fixture.OpenChannel(t, restricted))
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
	}
	require.ErrorIs(t, connect(t, fixture.MustLadder(t, ladder.Config{}), ladder.PublisherConfig{Connection: fixture.ConnectionTo(restricted)}), ladder.ErrAccessRefused)
}

func TestFirstPingNeedsTheTopicPermissionToBind(t *testing.T) {
	t.Parallel()
	l, url, _ := fixture.Declared(t)
	b := newBadge(t, url)
	for _, x := range l.Topology().Exchanges {
		require.NoError(t, brokertest.For(t).Broker.PermitTopics(testwait.Context(t), b.user(1), fixture.VHostOf(t, url), x.Name, `\.work$`, `\.work$`))
	}
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: b.connection(&fixture.Outcomes{})})
	require.ErrorIs(t, p.Ping(testwait.Context(t)), ladder.ErrAccessRefused)
	assert.ErrorIs(t, p.Healthy(), ladder.ErrAccessRefused)
}

func TestPublisherConnectionLimit(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	limitConnections(t, url, 0)
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	var err error
	require.Eventually(t, func() bool { // a broker under load can take longer than this deadline to answer
		err = p.Ping(shortly(t))
		return errors.Is(err, ladder.ErrAccessRefused)
	}, testwait.Limit, 10*time.Millisecond)
	assert.ErrorContains(t, err, "limit")
}

// TestPriority checks that a priority is refused if it can delay messages in quorum queues.
func TestPriority(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	err := p.PublishDelayed(testwait.Context(t), "work", 30*time.Millisecond, amqp.Publishing{Priority: 5})
	switch version := brokertest.For(t).Broker.Version(); version[:4] {
	case "4.0.", "4.1.", "4.2.":
		require.ErrorIs(t, err, ladder.ErrInvalidMessage)
		assert.ErrorContains(t, err, version)
	default:
		require.NoError(t, err)
		assert.Equal(t, uint8(5), got.WaitFor(t, 1)[0].Priority)
	}
}

// TestFaultMessageLargerThanTheBrokerTakes makes the broker close the channel. That may cost other
// messages only another attempt.
func TestFaultMessageLargerThanTheBrokerTakes(t *testing.T) {
	t.Parallel()
	broker := brokertest.Controlled(t)
	const limit = 100_000 // other messages are smaller
	err := broker.Eval(testwait.Context(t), "application:set_env(rabbit, max_message_size, 100000), persistent_term:put(max_message_size, 100000).")
	require.NoError(t, err)
	l, url := fixture.Small(t), broker.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	got := fixture.Collect(t, ch, l, "work")
	o := &fixture.Outcomes{}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})})

	const messages, large = 200, 3
	errs := make([]error, messages)
	var publishing sync.WaitGroup
	ctx := testwait.Context(t)
	for i := range messages {
		publishing.Go(func() {
			b := fixture.Body(i)
			if i < large {
				b = make([]byte, limit+1)
			}
			errs[i] = p.PublishDelayed(ctx, "work", 20*time.Millisecond, amqp.Publishing{Body: b})
		})
	}
	publishing.Wait()
	for i, err := range errs {
		if i < large {
			require.ErrorIs(t, err, ladder.ErrMessageTooLarge)
			assert.ErrorContains(t, err, "100000")
			continue
		}
		require.NoError(t, err)
	}
	list := got.WaitFor(t, messages-large)
	events, names := o.Seen()
	attempts := 0
	for _, e := range events {
		if e.Err == nil { // large ones are not sent at all once the limit is known
			attempts += e.Attempts
		}
	}
	lost := 0
	for _, name := range names {
		if name == "lost" {
			lost++
		}
	}
	t.Logf("%d messages, %d attempts, %d sessions lost, %d arrivals", messages, attempts, lost, len(list))
	assert.LessOrEqual(t, lost, large, "the publisher learns the limit")
	assert.LessOrEqual(t, len(list), attempts)
}

// TestFaultInternalErrorAfterRouting crashes the broker's channel while it waits for one of two
// queues. The other one already has the message.
func TestFaultInternalErrorAfterRouting(t *testing.T) {
	t.Parallel()
	broker := brokertest.Controlled(t)
	l, url := fixture.Small(t), broker.VHost(t)
	ch := fixture.Declare(t, l, url)
	for _, queue := range []string{"awake", "asleep"} {
		fixture.DeclareBound(t, ch, l, queue, "work")
	}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	resume := suspendQueue(t, broker, url, "asleep")
	crash := fmt.Sprintf(`[exit(P, kill) || {P, Info} <- ets:tab2list(channel_created), lists:member({vhost, <<%q>>}, Info)].`, fixture.VHostOf(t, url))
	result := make(chan error, 1)
	go func() { result <- p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}) }()
	require.Eventually(t, func() bool { return fixture.MessageCount(t, url, "awake") == 1 }, testwait.Limit, 50*time.Millisecond)
	var err error
	require.Eventually(t, func() bool {
		failure := broker.Eval(testwait.Context(t), crash)
		require.NoError(t, failure)
		select {
		case err = <-result:
			return true
		case <-time.After(2 * time.Second): // the next session sends it again
			return false
		}
	}, testwait.Limit, 50*time.Millisecond)
	resume()
	require.ErrorIs(t, err, ladder.ErrInvalidMessage)
	require.ErrorIs(t, err, ladder.ErrOutcomeUnknown)
	assert.False(t, ladder.SafeToRetry(err), "a queue has it")
}
