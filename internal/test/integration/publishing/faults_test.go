package publishing_test

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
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

// TestFaultNetwork publishes through a proxy that causes network faults.
func TestFaultNetwork(t *testing.T) {
	t.Parallel()
	l, direct := fixture.FaultLadder(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	var c tally
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(direct), Queue: "work", Destinations: []string{"work"}, Concurrency: 1, Prefetch: 1000}, c.count)

	o := newLoad()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(o, through), Timeout: 2 * testwait.Limit})
	fired, loaded := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(loaded)
		for {
			o.run(context.WithoutCancel(t.Context()), p, 250, 64, 2*time.Second)
			select {
			case <-fired:
				return
			default:
			}
		}
	}()
	fireFaults(proxy, func() {
		before := o.progress()
		require.Eventually(t, func() bool { return o.progress() > before+200 }, 2*testwait.Limit, 5*time.Millisecond, "publishing goes on")
	})
	close(fired)
	<-loaded
	fixture.ClosePublisher(t, p)
	duplicates := o.check(t, &c)
	assert.Greater(t, o.sessions, 6, "the faults were felt")
	assert.LessOrEqual(t, duplicates, o.repeats())
	assert.Empty(t, o.failed, "every message had the time to be sent again")
	require.NoError(t, stop())
}

// fireFaults causes each kind of fault three times: twice while messages flow, and once right after
// the previous fault.
func fireFaults(proxy *brokertest.FaultProxy, flow func()) {
	hold := func(most time.Duration) { time.Sleep(rand.N(most)) } // the fault itself
	kinds := []func(){
		proxy.Cut,
		func() { proxy.Stall(brokertest.Upstream); hold(3 * time.Second) },
		func() { proxy.Stall(brokertest.Downstream); hold(3 * time.Second) },
		func() { proxy.StallBoth(); hold(3 * time.Second) },
		func() { proxy.Slow(brokertest.Upstream, 20_000); hold(time.Second) },
		func() { // a black hole
			proxy.Discard(brokertest.Upstream, rand.N(10_000))
			proxy.Discard(brokertest.Downstream, rand.N(10_000))
			hold(2 * time.Second)
			proxy.Cut() // a stream with a hole in it must not go on
		},
		func() { proxy.Refuse(); proxy.Cut(); hold(time.Second) },
	}
	for round := range 3 {
		for _, i := range rand.Perm(len(kinds)) {
			if round < 2 {
				flow()
			}
			hold(600 * time.Millisecond)
			kinds[i]()
			proxy.Pass()
		}
	}
}

// TestFaultBrokerKilled kills the broker under load, twice, with messages waiting in the ladder.
func TestFaultBrokerKilled(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	fixture.LogQueuesOnFailure(t, broker)
	const messages, goroutines, prefetch = 6000, 64, 250
	l, target := fixture.FaultLadder(t), broker.URL(broker.LastingVHost(t))
	var c tally
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, target), Queue: "work", Destinations: []string{"work"}, Concurrency: 1, Prefetch: prefetch}, c.count)

	require.NoError(t, broker.SaveQueues(testwait.Context(t)))

	// These are due while the broker is down, or long after it is back.
	waiting := newLoad()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(waiting, target), Timeout: 2 * testwait.Limit})
	waiting.run(t.Context(), p, 500, 16, l.Horizon())
	require.Empty(t, waiting.failed)
	fixture.ClosePublisher(t, p)

	o := newLoad()
	p = fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(o, target), Timeout: 2 * testwait.Limit})
	loaded := make(chan struct{})
	go func() {
		defer close(loaded)
		o.run(context.WithoutCancel(t.Context()), p, messages, goroutines, l.Horizon())
	}()
	for _, after := range []int{messages / 4, messages / 2} {
		require.Eventually(t, func() bool { return o.progress() >= after }, 2*testwait.Limit, 5*time.Millisecond)
		require.NoError(t, broker.Kill(testwait.Context(t)))
		require.NoError(t, broker.Start(t.Context()))
	}
	<-loaded
	fixture.ClosePublisher(t, p)
	if held := append(waiting.wait(&c, 4*testwait.Limit), o.wait(&c, 4*testwait.Limit)...); len(held) > 0 {
		fixture.Release(t, broker)
	}
	waiting.check(t, &c)
	duplicates := o.check(t, &c)
	assert.Empty(t, o.failed)
	// In flight at a kill are the publisher's messages, 32 at each level's dead-letter worker, and
	// the consumer's unacknowledged ones.
	assert.LessOrEqual(t, duplicates, o.repeats()+2*(32*l.Config().Levels+prefetch))
	require.NoError(t, stop())
}

// TestFaultMemoryAlarm blocks the connection with a memory alarm. It does not run in parallel with
// tests that would notice.
func TestFaultMemoryAlarm(t *testing.T) {
	broker := brokertest.Controlled(t)
	// No message may move when the virtual host is deleted, because that can harm the whole node.
	l, target := fixture.MustLadder(t, fixture.Slow()), broker.VHost(t)
	o := &fixture.Outcomes{}
	var log fixture.LockedBuffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	open := func() *ladder.Publisher {
		return fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{target}, Observer: o, Logger: logger})})
	}
	p, other := open(), open()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var loading sync.WaitGroup
	for range 8 {
		loading.Go(func() {
			for ctx.Err() == nil {
				_ = p.PublishDelayed(ctx, "work", time.Second, amqp.Publishing{})
			}
		})
	}
	end := fixture.MemoryAlarm(t, broker)
	require.Eventually(t, func() bool { _, names := o.Seen(); return slices.Contains(names, "blocked") }, testwait.Limit, 10*time.Millisecond)

	short, cancelShort := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancelShort()
	began := time.Now()
	err := p.PublishDelayed(short, "work", time.Second, amqp.Publishing{})
	require.ErrorIs(t, err, ladder.ErrBlocked)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.True(t, ladder.SafeToRetry(err), "it was not written")
	assert.Less(t, time.Since(began), testwait.Limit/2, "at its deadline, not at that of the connection")

	// A level that was not used before needs a new channel, which a blocked broker does not open.
	// The publisher must not drop the connection as if the broker had stopped answering.
	patient, cancelPatient := context.WithTimeout(t.Context(), 12*time.Second)
	defer cancelPatient()
	err = p.PublishDelayed(patient, "work", 20*time.Minute, amqp.Publishing{})
	for err == nil && brokertest.UsesHolding(t, l, target) { // the next connection takes its first messages
		err = p.PublishDelayed(patient, "work", 20*time.Minute, amqp.Publishing{})
	}
	require.ErrorIs(t, err, ladder.ErrBlocked)
	_, names := o.Seen()
	if brokertest.UsesHolding(t, l, target) { // a blocked held message ends one connection
		names = names[slices.Index(names, "lost")+1:]
	}
	assert.NotContains(t, names, "lost")

	// A blocked publisher closes at once, even with messages in flight. The broker blocks a
	// connection when it first publishes.
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		return errors.Is(other.PublishDelayed(ctx, "work", time.Second, amqp.Publishing{}), ladder.ErrBlocked)
	}, testwait.Limit, time.Millisecond)
	closing, cancelClosing := context.WithTimeout(t.Context(), testwait.Limit/2)
	defer cancelClosing()
	require.NoError(t, other.Close(closing))
	require.NoError(t, closing.Err())

	assert.Regexp(t, `WARN msg="ladder: an alarm of the broker blocks publishes.* reason="low on memory"`, log.String())
	assert.NotContains(t, log.String(), "alarm has ended")
	end()
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}), "publishing goes on")
	cancel()
	loading.Wait()
	fixture.ClosePublisher(t, p)
	_, names = o.Seen()
	assert.Contains(t, names, "unblocked")
	assert.Equal(t, 1, strings.Count(log.String(), "alarm has ended"))
}

// TestStalledConnection shows that neither a publish nor Close waits longer than its context for a
// silent peer.
//
// It does not run in parallel. With the race detector, its messages take hundreds of megabytes, and
// on a busy machine their allocation holds up all other tests for seconds.
func TestStalledConnection(t *testing.T) {
	l, direct := fixture.FaultLadder(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	patient := fixture.Impatient(nil, through)
	patient.WriteTimeout, patient.Heartbeat = time.Hour, time.Hour
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: patient})
	proxy.StallBoth()
	large := amqp.Publishing{Body: make([]byte, 4<<20)}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	var publishing sync.WaitGroup
	for range 16 { // more than the buffers in between hold
		publishing.Go(func() {
			err := p.PublishDelayed(ctx, "work", time.Second, large)
			assert.ErrorIs(t, err, context.DeadlineExceeded)
		})
	}
	ended := make(chan struct{})
	go func() { publishing.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(testwait.Limit / 4): // far below WriteTimeout
		require.Fail(t, "a publish hangs")
	}
	closing, cancelClosing := context.WithTimeout(t.Context(), time.Second)
	defer cancelClosing()
	closed := make(chan struct{})
	go func() { _ = p.Close(closing); close(closed) }()
	select {
	case <-closed:
	case <-time.After(testwait.Limit / 4):
		require.Fail(t, "Close hangs")
	}
}

// TestSilentBrokerIsGivenUp has a broker that reads everything but never answers, not even with
// heartbeats.
func TestSilentBrokerIsGivenUp(t *testing.T) {
	t.Parallel()
	l, direct := fixture.FaultLadder(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	o := &fixture.Outcomes{}
	patient := fixture.Impatient(o, through)
	patient.Heartbeat = time.Hour
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: patient})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", time.Second, amqp.Publishing{})) // opens the channel
	proxy.Stall(brokertest.Downstream)
	result := make(chan error, 1)
	go func() { result <- p.PublishDelayed(testwait.Context(t), "work", time.Second, amqp.Publishing{}) }()
	require.Eventually(t, func() bool { _, names := o.Seen(); return slices.Contains(names, "lost") }, testwait.Limit, 10*time.Millisecond)
	proxy.Pass()
	require.NoError(t, fixture.Receive(t, result), "the next session has it")
}

// TestFaultBatchAtItsDeadline has a batch whose first message gets no answer until the deadline.
// The other messages must be reported as confirmed.
func TestFaultBatchAtItsDeadline(t *testing.T) {
	t.Parallel()
	broker := brokertest.Controlled(t)
	target := broker.VHost(t)
	l := fixture.MustLadder(t, ladder.Config{Name: "deadline", Unit: time.Hour, Levels: 3, QueueType: ladder.Classic})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(target)})
	suspendQueue(t, broker, target, l.Level(2))

	const messages = 500
	batch := []ladder.Message{{Destination: "work", Delay: 4 * time.Hour}}
	for range messages {
		batch = append(batch, ladder.Message{Destination: "work", Delay: time.Hour})
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var failed *ladder.BatchError
	require.ErrorAs(t, p.PublishBatch(ctx, batch), &failed)
	require.Equal(t, 1, len(failed.Failed), "messages failed") //nolint:testifylint // Len would print them all
	assert.Equal(t, 0, failed.Failed[0].Index)
	require.ErrorIs(t, failed.Failed[0].Err, ladder.ErrOutcomeUnknown)
	assert.Equal(t, messages, fixture.MessageCount(t, target, l.Level(0)))
}

// TestOutageMakesNothingLaterThanItMustBe publishes while the broker is unreachable.
func TestOutageMakesNothingLaterThanItMustBe(t *testing.T) {
	t.Parallel()
	l := fixture.MustLadder(t, ladder.Config{Name: "outage", Unit: 100 * time.Millisecond, Levels: 8})
	p, got, reconnect := cutOffPublisher(t, l)
	const delay, outage = 10 * time.Second, 9 * time.Second
	result := make(chan error, 1)
	called := time.Now()
	go func() { result <- p.PublishDelayed(testwait.Context(t), "work", delay, amqp.Publishing{}) }()
	<-time.After(outage) // the outage itself
	reconnect()
	require.NoError(t, <-result)
	list := got.WaitFor(t, 1)
	fixture.RequireOnTime(t, list)
	assert.WithinDuration(t, called.Add(delay), list[0].NotBefore, time.Second)
	assert.Less(t, list[0].At.Sub(called), delay+outage, "the outage was not added to the delay")
}

func TestPublisherReconnectsToAnotherURL(t *testing.T) {
	t.Parallel()
	l, direct := fixture.FaultLadder(t), brokertest.VHost(t)
	first, throughFirst := brokertest.Proxied(t, direct)
	second, throughSecond := brokertest.Proxied(t, direct)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(nil, throughFirst, throughSecond)})
	for _, down := range []*brokertest.FaultProxy{first, second} {
		down.Refuse()
		down.Cut()
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
		down.Pass()
	}
}

// TestCloseWithoutConnection closes a publisher that is trying to connect.
func TestCloseWithoutConnection(t *testing.T) {
	t.Parallel()
	l, direct := fixture.FaultLadder(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(nil, through)})
	proxy.Refuse()
	proxy.Cut()
	short, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	err := p.PublishDelayed(short, "work", 0, amqp.Publishing{})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	if ladder.SafeToRetry(err) {
		require.ErrorIs(t, err, ladder.ErrNotConnected)
	}
	pending := make(chan error, 1)
	go func() { pending <- p.PublishDelayed(context.WithoutCancel(t.Context()), "work", 0, amqp.Publishing{}) }()
	closing, cancelClosing := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancelClosing()
	_ = p.Close(closing)
	select {
	case err := <-pending:
		require.ErrorIs(t, err, ladder.ErrClosed)
	case <-time.After(testwait.Limit):
		require.Fail(t, "a publish hangs")
	}
}

// The message fits into the buffers of the sockets at once, and then needs 15 seconds to arrive.
func TestFaultSlowLine(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	proxy, through := brokertest.Proxied(t, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(through)})
	proxy.Slow(brokertest.Upstream, 50_000)
	require.NoError(t, p.Publish(testwait.Context(t), "work", amqp.Publishing{MessageId: "scan", Body: make([]byte, 750_000)}))
	require.NoError(t, p.Publish(testwait.Context(t), "work", amqp.Publishing{MessageId: "next"}))
	arrived := got.WaitFor(t, 2)
	assert.Equal(t, []string{"scan", "next"}, []string{arrived[0].MessageId, arrived[1].MessageId})
}
