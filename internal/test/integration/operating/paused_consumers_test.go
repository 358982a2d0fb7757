package operating_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

const (
	workQueue = "work"
	briskly   = 100 * time.Millisecond // how often most tests look for a pause

	declaringUser    = "declaring"
	passiveUser      = "passive"
	earlyPassiveUser = "passive with early permissions"
)

// A shift is a site with a queue that gets paused.
type shift struct {
	*site
	t         *testing.T
	publisher *ladder.Publisher
	log       fixture.LockedBuffer // of all consumers
	sent      int
}

func newShift(t *testing.T, broker *brokertest.Broker, url string, arguments map[string]any) *shift {
	t.Helper()
	s := &shift{t: t, site: newSiteIn(t, broker, url, ladder.Config{Unit: 50 * time.Millisecond, Levels: 2})}
	c, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{
		Connection: fixture.Patient(s.url), Queue: workQueue, Destinations: []string{workQueue}, QueueArguments: arguments,
	})
	require.NoError(t, err)
	require.NoError(t, fixture.StartConsumer(t, c, idle)())
	s.publisher = fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	return s
}

func sharedShift(t *testing.T, arguments map[string]any) *shift {
	t.Helper()
	return newShift(t, brokertest.For(t).Broker, brokertest.VHost(t), arguments)
}

func idle(context.Context, *ladder.Delivery) error { return nil }

// config returns the configuration of a consumer with the least permissions of its kind.
func (s *shift) config(kind string) ladder.ConsumerConfig {
	s.Helper()
	passive := kind != declaringUser
	permissions := ops.ConsumerPermissions(s.ladder, []string{workQueue}, passive)
	if kind == earlyPassiveUser {
		permissions = ops.Permissions{Configure: "^$", Write: `^(ladder\.2x50ms\.(level-|delivery$)|amq\.default$)`, Read: "^work$"}
	}
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.user(permissions)), Queue: workQueue, Passive: passive, Retry: ladder.FixedSteps{briskly}}
	config.Connection.Logger = slog.New(slog.NewTextHandler(&s.log, nil))
	if !passive {
		config.Destinations = []string{workQueue}
	}
	return config
}

// start runs a consumer that looks for a pause briskly.
func (s *shift) start(config ladder.ConsumerConfig, handler ladder.Handler) (c *ladder.Consumer, stop func() error) {
	s.Helper()
	c, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(s, err)
	fixture.Internals.Subscriber(c).SetPauseInterval(briskly)
	return c, fixture.StartConsumer(s.t, c, handler)
}

func (s *shift) send(n int) {
	s.Helper()
	batch := make([]ladder.Message, n)
	for i := range batch {
		batch[i] = ladder.Message{Destination: workQueue, Publishing: amqp.Publishing{MessageId: fmt.Sprint(s.sent)}}
		s.sent++
	}
	require.NoError(s, s.publisher.PublishBatch(testwait.Context(s), batch))
}

func (s *shift) eventually(what string, holds func() bool) {
	s.Helper()
	for end := time.Now().Add(testwait.Limit); !holds(); time.Sleep(20 * time.Millisecond) {
		require.True(s, time.Now().Before(end), "not in time: %s\n%s", what, &s.log)
	}
}

func (s *shift) logged(text string, times int) {
	s.Helper()
	s.eventually(text, func() bool { return strings.Count(s.log.String(), text) >= times })
	assert.Equal(s, times, strings.Count(s.log.String(), text))
}

func (s *shift) unsubscribed() {
	s.Helper()
	consumers, err := s.operator.AwaitPause(fixture.Unhurried(s), workQueue, testwait.Limit)
	require.NoError(s, err)
	require.Zero(s, consumers)
}

func (s *shift) ready() int { return fixture.MessageCount(s, s.url, workQueue) }

func forUsers(t *testing.T, test func(*testing.T, string), kinds ...string) {
	t.Helper()
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, kind)
		})
	}
}

// A gate is a handler that waits until it is opened, or its context ends.
type gate struct {
	open                            chan struct{}
	started, done, cut, redelivered atomic.Int64
}

func newGate() *gate { return &gate{open: make(chan struct{})} }

func (g *gate) handle(ctx context.Context, d *ladder.Delivery) error {
	g.started.Add(1)
	if d.Redelivered {
		g.redelivered.Add(1)
	}
	select {
	case <-g.open:
		g.done.Add(1)
		return nil
	case <-ctx.Done():
		g.cut.Add(1)
		return ctx.Err()
	}
}

func TestFaultPauseUnderLoad(t *testing.T) {
	t.Parallel()
	forUsers(t, func(t *testing.T, kind string) {
		t.Helper()
		s := sharedShift(t, map[string]any{"x-delivery-limit": 2})
		var mu sync.Mutex
		var started, done, redelivered atomic.Int64
		calls := map[string]int{}
		var replicas []*ladder.Consumer
		for range 3 {
			c, _ := s.start(s.config(kind), func(ctx context.Context, d *ladder.Delivery) error {
				started.Add(1)
				if d.Redelivered {
					redelivered.Add(1)
				}
				time.Sleep(time.Duration(50+fixture.NumberOf(d)%100) * time.Millisecond)
				mu.Lock()
				defer mu.Unlock()
				calls[d.MessageId]++
				done.Add(1)
				return ctx.Err()
			})
			replicas = append(replicas, c)
		}
		for round := 1; round <= 10; round++ {
			before := done.Load()
			s.send(250)
			s.logged("queue is resumed", 3*(round-1))
			s.eventually("they work", func() bool { return done.Load() >= before+30 })
			s.pause(workQueue)
			s.logged("queue is paused", 3*round)
			s.unsubscribed()
			s.eventually("the others wait", func() bool { return int(done.Load())+s.ready() == s.sent })
			before = started.Load()
			s.send(30)
			fixture.WaitForCount(t, s.url, workQueue, s.sent-int(before))
			require.Equal(t, before, started.Load(), "a handler has started during the pause")
			for _, c := range replicas {
				require.NoError(t, c.Healthy())
			}
			s.resume()
		}
		s.eventually(brokertest.LostOrEarly+"all are handled", func() bool { return int(done.Load()) >= s.sent })
		mu.Lock()
		defer mu.Unlock()
		assert.Len(t, calls, s.sent, brokertest.LostOrEarly)
		assert.EqualValues(t, s.sent, started.Load(), "some came twice")
		assert.Zero(t, fixture.MessageCount(t, s.url, "work.failed"))
		assert.NotContains(t, s.log.String(), "not consuming")
		t.Logf("%s: %d messages, %d redelivered", kind, s.sent, redelivered.Load())
	}, declaringUser, passiveUser)
}

func TestPauseFinishesAndKeepsRetries(t *testing.T) {
	t.Parallel()
	forUsers(t, func(t *testing.T, kind string) {
		t.Helper()
		s, g := sharedShift(t, nil), newGate()
		config := s.config(kind)
		config.Concurrency = 2
		var retried atomic.Int64
		handler := func(ctx context.Context, d *ladder.Delivery) error {
			if d.Attempt > 1 {
				retried.Add(1)
				return nil
			}
			_ = g.handle(ctx, d)
			return fixture.ErrTest
		}
		_, stop := s.start(config, handler)
		s.send(5)
		fixture.WaitForCount(t, s.url, workQueue, 1)
		s.pause(workQueue)
		s.logged("queue is paused", 1)
		close(g.open)
		s.unsubscribed()
		fixture.WaitForCount(t, s.url, workQueue, 5) // four are retries
		assert.EqualValues(t, 4, g.done.Load())
		require.NoError(t, stop())

		c, _ := s.start(config, handler)
		require.NoError(t, c.Healthy())
		s.logged("queue is paused", 2)
		s.unsubscribed()
		assert.Equal(t, 5, s.ready())
		assert.Zero(t, retried.Load())
		s.resume()
		s.eventually("all are retried", func() bool { return retried.Load() == 5 })
		assert.Zero(t, g.redelivered.Load()+g.cut.Load())
	}, declaringUser, passiveUser, earlyPassiveUser)
}

func TestResumeAndShutdownWhileFinishing(t *testing.T) {
	t.Parallel()
	forUsers(t, func(t *testing.T, kind string) {
		t.Helper()
		s, g := sharedShift(t, nil), newGate()
		config := s.config(kind)
		config.ShutdownTimeout = 3 * time.Second
		var others atomic.Int64
		_, stop := s.start(config, func(ctx context.Context, d *ladder.Delivery) error {
			if fixture.NumberOf(d) == 0 {
				return g.handle(ctx, d)
			}
			others.Add(1)
			return nil
		})
		s.send(1)
		s.eventually("it starts", func() bool { return g.started.Load() == 1 })
		s.pause(workQueue)
		s.logged("queue is paused", 1)
		s.resume()
		s.send(50) // more than the prefetch
		s.eventually("the others pass it", func() bool { return others.Load() == 50 })
		s.pause(workQueue)
		s.logged("queue is paused", 2)
		assert.Zero(t, g.cut.Load())
		if err := stop(); err != nil { // the handler has only 0.6 s to return
			require.ErrorIs(t, err, ladder.ErrShutdownTimeout)
		}
		s.eventually("its context ends", func() bool { return g.cut.Load() == 1 })
		fixture.WaitForCount(t, s.url, workQueue, 1)
	}, declaringUser, passiveUser)
}

func TestPauseKeepsASingleConsumerActive(t *testing.T) {
	t.Parallel()
	s, g := sharedShift(t, map[string]any{"x-single-active-consumer": true}), newGate()
	config := s.config(declaringUser)
	config.Concurrency = 1
	s.start(config, g.handle)
	var beside atomic.Bool
	standby, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(t, err)
	fixture.Internals.Subscriber(standby).SetPauseInterval(fixture.Never) // it misses the pause
	s.send(5)
	fixture.WaitForCount(t, s.url, workQueue, 3)
	var taken atomic.Int64
	fixture.StartConsumer(t, standby, func(context.Context, *ladder.Delivery) error {
		beside.CompareAndSwap(false, g.done.Load() < 2)
		taken.Add(1)
		return nil
	})
	s.pause(workQueue)
	s.logged("queue is paused", 1)
	consumers, err := s.operator.AwaitPause(testwait.Context(t), workQueue, 5*briskly)
	require.NoError(t, err)
	assert.Positive(t, consumers) // RabbitMQ 3.10 counts only the active one
	close(g.open)
	s.eventually("the standby takes over", func() bool { return taken.Load() == 3 })
	assert.False(t, beside.Load())
}

func TestPauseOfAPassiveConsumerWithSlowHandlers(t *testing.T) {
	t.Parallel()
	s, g := sharedShift(t, nil), newGate()
	config := s.config(passiveUser)
	config.Concurrency = 2
	c, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(t, err)
	fixture.Internals.Subscriber(c).SetPauseInterval(briskly)
	fixture.Internals.Subscriber(c).SetMaxAckDelay(0)
	fixture.StartConsumer(t, c, g.handle)
	s.send(10)
	fixture.WaitForCount(t, s.url, workQueue, 6)
	s.eventually("two start", func() bool { return g.started.Load() == 2 })
	s.pause(workQueue)
	s.logged("queue is paused", 1)
	close(g.open)
	s.unsubscribed()
	fixture.WaitForCount(t, s.url, workQueue, 8)
	assert.EqualValues(t, 2, g.started.Load())
	s.resume()
	s.eventually("all are handled", func() bool { return g.done.Load() == 10 })
}

// The active consumer still has messages when it pauses, and the standby has not noticed the pause.
func TestPauseKeepsTheOrderOfASingleActiveConsumer(t *testing.T) {
	t.Parallel()
	s, g := sharedShift(t, map[string]any{"x-queue-type": "quorum", "x-single-active-consumer": true}), newGate()
	handled := make(chan int, 10)
	for _, interval := range []time.Duration{briskly, fixture.Never} {
		config := s.config(passiveUser)
		config.Concurrency = 1
		c, err := ladder.NewConsumer(s.ladder, config)
		require.NoError(t, err)
		fixture.Internals.Subscriber(c).SetPauseInterval(interval)
		fixture.Internals.Subscriber(c).SetMaxAckDelay(0)
		fixture.StartConsumer(t, c, func(ctx context.Context, d *ladder.Delivery) error {
			handled <- fixture.NumberOf(d)
			return g.handle(ctx, d)
		})
	}
	s.send(cap(handled))
	require.Zero(t, fixture.Receive(t, handled))
	s.pause(workQueue)
	s.logged("queue is paused", 1)
	close(g.open)
	for i := 1; i < cap(handled); i++ {
		require.Equal(t, i, fixture.Receive(t, handled))
	}
}

func TestPauseWithPrintedPermissionsInEachKindOfLadder(t *testing.T) {
	t.Parallel()
	for name, config := range map[string]ladder.Config{"classic": fixture.Slow(classic), "celery": {Format: ladder.FormatCelery, QueueType: ladder.Classic}} {
		for _, kind := range []string{declaringUser, passiveUser} {
			t.Run(name+" "+kind, func(t *testing.T) {
				t.Parallel()
				s := &shift{t: t, site: newSite(t, brokertest.For(t).Broker, config)}
				require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: workQueue}))
				permissions := ops.ConsumerPermissions(s.ladder, []string{workQueue}, kind == passiveUser)
				assert.Regexp(t, permissions.Configure, s.ladder.String()+".echo-paused.work")
				s.start(s.config(kind), idle)
				s.pause(workQueue)
				s.logged("queue is paused", 1)
				s.unsubscribed()
			})
		}
	}
}

func TestPausedConsumerRecovers(t *testing.T) {
	t.Parallel()
	forUsers(t, func(t *testing.T, kind string) {
		t.Helper()
		s, g := sharedShift(t, nil), newGate()
		close(g.open)
		config := s.config(kind)
		proxy, through := brokertest.Proxied(t, config.Connection.URLs[0])
		config.Connection.URLs = []string{through}
		s.pause(workQueue)
		c, _ := s.start(config, g.handle)
		s.send(1)
		proxy.Refuse()
		proxy.Cut()
		s.logged("not consuming", 1)
		require.ErrorIs(t, c.Healthy(), ladder.ErrNotConnected)
		proxy.Pass()
		s.eventually("it reconnects", func() bool { return c.Healthy() == nil })
		assert.Equal(t, 1, s.ready())

		deleteQueue(workQueue)(s.site)
		s.eventually("it notices", func() bool { return strings.Count(s.log.String(), "not consuming") > 1 })
		if config.Passive {
			require.ErrorIs(t, c.Healthy(), ladder.ErrTopologyMissing)
			s.start(s.config(declaringUser), g.handle)
		}
		s.eventually("the queue is back", func() bool { return c.Healthy() == nil })
		s.send(1)
		fixture.WaitForCount(t, s.url, workQueue, 1)
		assert.Zero(t, g.started.Load())
		s.resume()
		s.eventually("it resumes", func() bool { return g.done.Load() == 1 })
	}, declaringUser, passiveUser)
}

func TestConsumerKeepsItsTemporaryQueue(t *testing.T) {
	t.Parallel()
	s, g := sharedShift(t, nil), newGate()
	close(g.open)
	s.pause(workQueue)
	deleteQueue(workQueue)(s.site)
	s.addQueue(workQueue, true, nil)
	s.start(s.config(declaringUser), g.handle)
	s.logged("ignores the pause", 1)
	s.send(1)
	s.eventually("it works", func() bool { return g.done.Load() == 1 })
}

func TestConsumerThatMayNotSeeAPause(t *testing.T) {
	t.Parallel()
	s, g := sharedShift(t, nil), newGate()
	if version.Before(s.broker.Version(), 4, 3, 0) {
		t.Skip("every user may look for an exchange")
	}
	close(g.open)
	config := s.config(passiveUser)
	config.Connection.URLs = []string{s.user(ops.Permissions{Configure: "^$", Write: "^$", Read: "^work$"})}
	s.pause(workQueue)
	s.start(config, g.handle)
	s.send(1)
	s.eventually("it works", func() bool { return g.done.Load() == 1 })
	time.Sleep(5 * briskly) // further looks
	s.logged("cannot see", 1)
}

func TestLostPermissionEndsNoPause(t *testing.T) {
	t.Parallel()
	s, g := sharedShift(t, nil), newGate()
	if version.Before(s.broker.Version(), 4, 3, 0) {
		t.Skip("every user may look for an exchange")
	}
	config := s.config(passiveUser)
	c, _ := s.start(config, g.handle)
	s.send(1)
	s.eventually("it starts", func() bool { return g.started.Load() == 1 })
	s.pause(workQueue)
	s.logged("queue is paused", 1)
	uri, err := amqp.ParseURI(config.Connection.URLs[0])
	require.NoError(t, err)
	require.NoError(t, s.broker.AddUser(testwait.Context(t), uri.Username, uri.Password, s.vhost, "^$", "^$", "^work$"))
	time.Sleep(10 * briskly) // looks are refused while it finishes
	close(g.open)
	s.eventually("it reports the refusal", func() bool { return errors.Is(c.Healthy(), ladder.ErrAccessRefused) })
	assert.NotContains(t, s.log.String(), "queue is resumed")
}

// TestFaultPauseOnItsOwnBroker is the only test in which a consumer looks at the real interval.
func TestFaultPauseOnItsOwnBroker(t *testing.T) {
	t.Parallel()
	broker, ctx := brokertest.Private(t), fixture.Unhurried(t)
	s, g := newShift(t, broker, broker.URL(broker.LastingVHost(t)), nil), newGate()
	close(g.open)
	configs := []ladder.ConsumerConfig{s.config(declaringUser), s.config(passiveUser)}
	a, _ := s.start(configs[0], g.handle)
	b, _ := s.start(configs[1], g.handle)
	s.eventually("the broker logs nothing for twenty looks", func() bool {
		before, err := broker.Log(ctx)
		require.NoError(t, err)
		time.Sleep(20 * briskly)
		after, err := broker.Log(ctx)
		require.NoError(t, err)
		return before == after
	})

	slowest, err := ladder.NewConsumer(s.ladder, s.config(earlyPassiveUser))
	require.NoError(t, err)
	stopSlowest := fixture.StartConsumer(t, slowest, g.handle)
	began := time.Now()
	s.pause(workQueue)
	s.unsubscribed()
	t.Logf("paused after %s", time.Since(began))
	s.send(3)

	require.NoError(t, broker.Stop(ctx))
	require.NoError(t, broker.Start(t.Context()))
	s.eventually("they reconnect", func() bool { return a.Healthy() == nil && b.Healthy() == nil && slowest.Healthy() == nil })
	fixture.WaitForCount(t, s.url, workQueue, 3)
	assert.Zero(t, g.started.Load())
	s.logged("queue is paused", 3)

	require.NoError(t, stopSlowest())
	var publishers []*ladder.Publisher
	for _, config := range configs {
		publishers = append(publishers, fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: config.Connection, Passive: true}))
	}
	end := fixture.MemoryAlarm(t, broker)
	defer end()
	for _, p := range publishers { // block the connections on which the consumers look for the hint
		s.eventually("it is blocked", func() bool {
			brief, cancel := context.WithTimeout(t.Context(), briskly)
			defer cancel()
			_ = p.Publish(brief, "nowhere", amqp.Publishing{})
			return errors.Is(p.Healthy(), ladder.ErrBlocked)
		})
	}
	s.resume()
	s.eventually("they resume", func() bool { return g.done.Load() == 3 })
	s.logged("queue is resumed", 2)
	s.pause(workQueue)
	s.unsubscribed()
}

func TestLateMessageIsLogged(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	brokertest.UseLevels(t, url) // the stand-in for holding queues redelivers each message
	s, g := newShift(t, brokertest.For(t).Broker, url, nil), newGate()
	close(g.open)
	config := s.config(declaringUser)
	config.LateAfter = briskly
	require.NoError(t, s.publisher.PublishDelayed(testwait.Context(t), workQueue, briskly, amqp.Publishing{MessageId: "tardy"}, fixture.Internals.WholeDelay()))
	fixture.WaitForCount(t, s.url, workQueue, 1)
	time.Sleep(time.Second + briskly)
	s.start(config, g.handle)
	s.logged("ladder: message is late", 1)
	assert.Regexp(t, `queue=work destination=work message_id=tardy due=\S+ late=\S+ redelivered=false in_queue=[1-9]`, s.log.String())
}
