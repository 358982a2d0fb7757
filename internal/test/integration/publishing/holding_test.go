package publishing_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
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
)

// A holdingSetting is a ladder that may use holding queues, with a queue for the destination work.
type holdingSetting struct {
	ladder *ladder.Ladder
	url    string
	got    *fixture.Arrivals
}

func newHoldingSetting(t *testing.T, url string, config ladder.Config) holdingSetting {
	t.Helper()
	l := fixture.MustLadder(t, fixture.WithHolding(config))
	brokertest.UseHolding(t, url)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	return holdingSetting{l, url, fixture.Collect(t, ch, l, "work")}
}

// brisk configures a ladder whose levels deliver during a test.
var brisk = fixture.WithHolding(ladder.Config{Levels: 3, Unit: time.Second})

func TestNothingIsHeldIfAProgramForbidsIt(t *testing.T) {
	t.Parallel()
	const limit = 5 * time.Minute
	config, url, w := fixture.Slow(), brokertest.VHost(t), new(fixture.WatchedConnection)
	brokertest.UseHolding(t, url)
	config.MaxHoldingDelay = -1
	plain, err := ladder.New(config)
	require.NoError(t, err)
	shared, arrived := w.Config(url, false), make(chan time.Duration, 1)
	p := fixture.NewPublisher(t, plain, shared)
	fixture.Start(t, plain, ladder.ConsumerConfig{Connection: shared.Connection, Queue: "mailer", Destinations: []string{"mail"}},
		func(_ context.Context, d *ladder.Delivery) error {
			arrived <- d.Lateness
			return nil
		})
	require.ErrorContains(t, fixture.Internals.AwaitHolding(fixture.Unhurried(t), p), "does not use holding queues")
	conn := fixture.OpenConnection(t, url)
	for _, q := range plain.Holding().Queues { // no echo can be sent without these
		_, err := fixture.ChannelOn(t, conn).QueueDeclarePassive(q.Name, true, false, false, false, nil)
		require.ErrorContains(t, err, "NOT_FOUND")
	}
	assert.NotContains(t, w.Log.String(), "holding queues")

	// Each publisher follows its own setting, although they share the ladder and the connection.
	config.MaxHoldingDelay = limit
	limited := fixture.HoldingPublisher(t, fixture.MustLadder(t, config), shared)
	unlimited := fixture.HoldingPublisher(t, fixture.MustLadder(t, fixture.WithHolding(fixture.Slow())), shared)
	assert.False(t, w.Publish(t, p, limit).Held)
	assert.True(t, w.Publish(t, limited, limit).Held)
	assert.False(t, w.Publish(t, limited, limit+1).Held)
	assert.True(t, w.Publish(t, unlimited, limit+1).Held)
	fixture.WaitForCount(t, url, plain.Level(0), 2)

	// In the levels, this message would outlast the test.
	require.NoError(t, limited.PublishDelayed(fixture.Unhurried(t), "mail", time.Second, amqp.Publishing{}))
	assert.GreaterOrEqual(t, fixture.Receive(t, arrived), time.Duration(0), brokertest.LostOrEarly)
}

// In the levels of a slow ladder, each of these messages would outlast the test.
func TestHeldMessagesAreNotRounded(t *testing.T) {
	t.Parallel()
	longest := strings.Repeat("n", 255-len(".4x10m.unroutable"))
	s, w := newHoldingSetting(t, brokertest.VHost(t), fixture.Slow(fixture.Named(longest))), new(fixture.WatchedConnection)
	p := fixture.HoldingPublisher(t, s.ladder, w.Config(s.url, false))
	e := w.Publish(t, p, time.Hour)
	assert.Equal(t, []any{true, -1, 1}, []any{e.Held, e.Level, e.Hops})

	batch := make([]ladder.Message, 20)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: 2*time.Second - time.Duration(i)*37*time.Millisecond}
	}
	require.NoError(t, p.PublishBatch(fixture.Unhurried(t), batch))
	require.NoError(t, p.PublishDelayed(fixture.Unhurried(t), "unbound", time.Second, amqp.Publishing{}))
	got := s.got.WaitFor(t, len(batch))
	fixture.RequireOnTime(t, got)
	for _, a := range got {
		assert.Equal(t, "work", a.Destination)
		assert.Equal(t, "0.0.0.1.work", a.RoutingKey)
		assert.Empty(t, a.Expiration)
		assert.NotContains(t, a.Headers, "x-opt-delivery-time")
	}
	fixture.WaitForCount(t, s.url, s.ladder.ParkingQueue(), 1)
}

// An operator must be able to stop or erase a retry.
func TestRetriesAreNotHeld(t *testing.T) {
	t.Parallel()
	s := newHoldingSetting(t, brokertest.VHost(t), fixture.Slow())
	connection := fixture.Patient(s.url)
	p := fixture.HoldingPublisher(t, s.ladder, ladder.PublisherConfig{Connection: connection})
	config := ladder.ConsumerConfig{Connection: connection, Queue: "mailer", Destinations: []string{"mail"}, Retry: ladder.FixedSteps{time.Second}}
	fixture.Start(t, s.ladder, config, func(context.Context, *ladder.Delivery) error { return fixture.ErrTest })
	require.NoError(t, p.PublishDelayed(fixture.Unhurried(t), "mail", time.Second, amqp.Publishing{}))
	fixture.WaitForCount(t, s.url, s.ladder.Level(0), 1)
}

// The simulation and the stand-in imitate this behaviour of RabbitMQ 4.4.
func TestHeldMessageThatExpiresLateDelaysThoseBehindIt(t *testing.T) {
	t.Parallel()
	s := newHoldingSetting(t, brokertest.VHost(t), fixture.Slow())
	p := fixture.HoldingPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	require.NoError(t, p.PublishDelayed(fixture.Unhurried(t), "work", time.Second, amqp.Publishing{}))
	s.got.WaitFor(t, 1) // a stand-in now has the queue

	ch, sent := fixture.OpenChannel(t, s.url), time.Now()
	hold := func(id string, deliveryTime time.Duration, expiration string) {
		headers := amqp.Table{"x-opt-delivery-time": sent.Add(deliveryTime).UnixMilli()}
		msg := amqp.Publishing{MessageId: id, Headers: headers, Expiration: expiration}
		require.NoError(t, ch.Publish(s.ladder.HoldingQueue("work"), "0.0.0.1.work", false, false, msg))
	}
	hold("behind", 2500*time.Millisecond, "0")
	hold("stalled", 2*time.Second, "3500")
	hold("overdue", -time.Second, "3000")
	var order []string
	for _, a := range s.got.WaitFor(t, 4)[1:] {
		order = append(order, a.MessageId)
	}
	assert.Equal(t, []string{"overdue", "stalled", "behind"}, order)
}

// A part of the queues would be useless, and would leave no room for the user's next queue.
func TestNothingIsHeldOrDeclaredWithoutRoomForAllQueues(t *testing.T) {
	t.Parallel()
	broker, l := brokertest.For(t).Broker, fixture.MustLadder(t, brisk)
	url, ctx := broker.VHost(t), fixture.Unhurried(t)
	uri, err := amqp.ParseURI(url)
	require.NoError(t, err)
	brokertest.UseHolding(t, url)
	room := len(l.Topology().Queues) + len(l.Holding().Queues) + 1 // the last one is temporary
	require.NoError(t, broker.LimitQueues(ctx, uri.Vhost, room-1))
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	require.ErrorContains(t, fixture.Internals.AwaitHolding(ctx, p), "queue limit")
	require.EventuallyWithT(t, func(collect *assert.CollectT) {
		queues, err := broker.Queues(ctx, uri.Vhost)
		require.NoError(collect, err)
		assert.Len(collect, queues, len(l.Topology().Queues))
	}, testwait.Limit, 50*time.Millisecond)

	require.NoError(t, broker.LimitQueues(ctx, uri.Vhost, room))
	fixture.HoldingPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
}

func TestFaultLongNoHoldingExchangeStaysWithoutRoomForAll(t *testing.T) {
	t.Parallel()
	if version.Before(brokertest.For(t).Broker.Version(), 4, 3, 0) {
		t.Skip("this version of RabbitMQ may have no limit on exchanges")
	}
	broker, l, ctx := brokertest.Private(t), fixture.MustLadder(t, brisk), fixture.Unhurried(t)
	url := broker.VHost(t)
	uri, err := amqp.ParseURI(url)
	require.NoError(t, err)
	brokertest.UseHolding(t, url)
	fixture.Declare(t, l, url)
	before, err := broker.Exchanges(ctx, uri.Vhost)
	require.NoError(t, err)
	require.NoError(t, broker.Eval(ctx, "application:set_env(rabbit, cluster_exchange_limit, rabbit_exchange:count() + 5)."))
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	require.ErrorContains(t, fixture.Internals.AwaitHolding(ctx, p), "exchange limit")
	after, err := broker.Exchanges(ctx, uri.Vhost)
	require.NoError(t, err)
	assert.ElementsMatch(t, before, after)
}

// The broker closes a connection that declares a classic queue, as a probe does.
func TestFaultLongBanOnClassicQueuesDisturbsNoPublisher(t *testing.T) {
	t.Parallel()
	if version.Before(brokertest.For(t).Broker.Version(), 4, 3, 0) {
		t.Skip("this version of RabbitMQ may be unable to forbid classic queues")
	}
	broker, w := brokertest.Private(t), new(fixture.WatchedConnection)
	url := broker.VHost(t) // its default type of queue is classic
	require.NoError(t, broker.Eval(testwait.Context(t), "application:set_env(rabbit, classic_queues_enabled, false)."))
	l, err := ladder.New(ladder.Config{Levels: 8})
	require.NoError(t, err)
	brokertest.UseHolding(t, url)
	p := fixture.Connecting(t, l, w.Config(url, false))
	require.ErrorContains(t, fixture.Internals.AwaitHolding(fixture.Unhurried(t), p), "INTERNAL_ERROR")
	assert.False(t, w.Publish(t, p, time.Minute).Held)
	assert.NotContains(t, w.Log.String(), "WARN")
	_, names := w.Seen()
	assert.Equal(t, []string{"up"}, names)
}

func TestUnfitPublisherUsesTheLevels(t *testing.T) {
	t.Parallel()
	through := func(fault func(*brokertest.FaultProxy)) func(*testing.T, string) string {
		return func(t *testing.T, url string) string {
			t.Helper()
			proxy, url := brokertest.Proxied(t, url)
			fault(proxy)
			return url
		}
	}
	for name, c := range map[string]struct {
		url    func(*testing.T, string) string
		reason string
	}{
		"clock a minute behind": {through(func(p *brokertest.FaultProxy) { p.ShiftClock(-time.Minute) }), "clock is behind"},
		"clock a minute ahead":  {through(func(p *brokertest.FaultProxy) { p.ShiftClock(time.Minute) }), "clock is ahead"},
		"header ignored":        {through((*brokertest.FaultProxy).HideDeliveryTime), "does not hold messages"},
		"earlier permissions": {func(t *testing.T, url string) string {
			t.Helper()
			return fixture.AsUser(t, url, `^$`, `^ladder\.8x1s\.(level-|delivery$)`, `^$`)
		}, "access refused"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, w, others := newHoldingSetting(t, brokertest.VHost(t), ladder.Config{Levels: 8}), new(fixture.WatchedConnection), new(fixture.WatchedConnection)
			other := fixture.HoldingPublisher(t, s.ladder, others.Config(s.url, false))
			config := w.Config(c.url(t, s.url), true)
			p := fixture.Connecting(t, s.ladder, config)
			fixture.Connecting(t, s.ladder, config) // it shares the echo and the line in the log
			require.EventuallyWithT(t, func(collect *assert.CollectT) {
				assert.ErrorContains(collect, fixture.Internals.AwaitHolding(fixture.Unhurried(t), p), c.reason)
			}, testwait.Limit, 20*time.Millisecond)

			// In a holding queue, the long delay could block all that follow.
			assert.False(t, w.Publish(t, p, time.Minute).Held)
			assert.False(t, w.Publish(t, p, time.Second).Held)
			assert.True(t, others.Publish(t, other, 4*time.Minute).Held)
			others.Publish(t, other, time.Second)
			fixture.RequireOnTime(t, s.got.WaitFor(t, 2))
			assert.Equal(t, 1, w.Fallbacks(), w.Log.String())
			_, names := w.Seen()
			assert.Equal(t, []string{"up"}, names)
		})
	}
}

// The broker changes between two echoes, so the publisher cannot know.
func TestHeldMessagesAreNeverEarly(t *testing.T) {
	t.Parallel()
	s, w := newHoldingSetting(t, brokertest.VHost(t), fixture.Slow()), new(fixture.WatchedConnection)
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.ShiftClock(0)
	p := fixture.HoldingPublisher(t, s.ladder, w.Config(through, false))
	proxy.ShiftClock(-time.Minute)
	w.Publish(t, p, 2*time.Second)
	proxy.HideDeliveryTime()
	w.Publish(t, p, 3*time.Second)
	fixture.RequireOnTime(t, s.got.WaitFor(t, 2))
}

func TestHoldingBeginsAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	s, w := newHoldingSetting(t, brokertest.VHost(t), fixture.Slow()), new(fixture.WatchedConnection)
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.HideDeliveryTime()
	config := w.Config(through, false)
	p := fixture.Connecting(t, s.ladder, config)
	require.Error(t, fixture.Internals.AwaitHolding(fixture.Unhurried(t), p))
	_, err := fixture.OpenChannel(t, s.url).QueueDeclarePassive(s.ladder.HoldingQueue("work"), true, false, false, false, nil)
	require.ErrorContains(t, err, "NOT_FOUND")

	proxy.ShiftClock(0)
	fixture.HoldingPublisher(t, s.ladder, config)
	assert.True(t, w.Publish(t, p, time.Hour).Held)
	assert.Equal(t, 1, w.Fallbacks())
}

func TestRefusedMessagesTakeTheLevels(t *testing.T) {
	t.Parallel()
	const queue = "ladder.3x1s.hold-0"
	require.Equal(t, queue, fixture.MustLadder(t, brisk).HoldingQueue("work"))
	for name, c := range map[string]struct {
		write  string
		change func(*amqp.Channel) error
		heals  bool
	}{
		"missing exchange": {".*", func(ch *amqp.Channel) error { return ch.ExchangeDelete(queue, false, false) }, true},
		"missing binding":  {".*", func(ch *amqp.Channel) error { return ch.QueueUnbind(queue, "#", queue, nil) }, true},
		"no permission":    {"level-|delivery|echo", func(*amqp.Channel) error { return nil }, false},
		"nack": {".*", func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare("full", true, false, false, false, amqp.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
			return errors.Join(err, ch.QueueUnbind(queue, "#", queue, nil), ch.QueueBind("full", "#", queue, false, nil))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, w := newHoldingSetting(t, brokertest.VHost(t), brisk), new(fixture.WatchedConnection)
			ch := fixture.Declaring(t, s.url, func(ch *amqp.Channel) error { return s.ladder.DeclareHolding(fixture.Unhurried(t), ch) })
			config := w.Config(fixture.AsUser(t, s.url, ".*", c.write, ".*"), !c.heals)
			p := fixture.HoldingPublisher(t, s.ladder, config)
			require.NoError(t, c.change(ch))

			batch := make([]ladder.Message, 50)
			for i := range batch {
				batch[i] = ladder.Message{Destination: "work", Delay: 5 * time.Second, Publishing: amqp.Publishing{MessageId: strconv.Itoa(i)}}
			}
			require.NoError(t, p.PublishBatch(fixture.Unhurried(t), batch))
			assert.Zero(t, fixture.AllArrived(t, len(batch), s.got), "duplicates")
			assert.Contains(t, w.Log.String(), "exchange "+queue)
			if c.heals {
				require.Eventually(t, func() bool { return w.Publish(t, p, s.ladder.Horizon()).Held }, testwait.Limit, 200*time.Millisecond)
			} else {
				warned := w.Fallbacks()
				assert.False(t, w.Publish(t, p, s.ladder.Horizon()).Held)
				assert.Equal(t, warned, w.Fallbacks())
			}
			_, names := w.Seen()
			assert.Equal(t, []string{"up"}, names)
		})
	}
}

// The dead-letter worker of a queue stops at 32 messages that have no route.
func TestEchoesOfClosedConnectionsBlockNoOthers(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, brisk), brokertest.VHost(t)
	brokertest.UseHolding(t, url)
	ch := fixture.Declaring(t, url, func(ch *amqp.Channel) error { return l.DeclareHolding(fixture.Unhurried(t), ch) })
	for range 40 {
		require.NoError(t, ch.Publish("ladder.3x1s.hold-echo", "gone", false, false, amqp.Publishing{Expiration: "0"}))
	}
	fixture.WaitForCount(t, url, "ladder.3x1s.echo.lost", 40)
	fixture.HoldingPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	assert.Less(t, fixture.MessageCount(t, url, "ladder.3x1s.echo.lost"), 40, "an echo purges them")
}

func TestNoHoldingWithoutADeliveryExchange(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, brisk), brokertest.VHost(t)
	brokertest.UseHolding(t, url)
	fixture.Declaring(t, url, func(ch *amqp.Channel) error { return l.DeclareHolding(fixture.Unhurried(t), ch) })
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url), Passive: true})
	require.ErrorIs(t, fixture.Internals.AwaitHolding(fixture.Unhurried(t), p), ladder.ErrTopologyMissing)
	require.ErrorIs(t, p.PublishDelayed(fixture.Unhurried(t), "work", l.Horizon(), amqp.Publishing{}), ladder.ErrTopologyMissing)
}

// A message expires late by the time that it took to reach its holding queue, and then blocks that
// queue as long. In an alarm, that time has no limit unless the connection ends.
func TestFaultLongAlarmLeavesNoHeldMessageOnItsWay(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	s, w := newHoldingSetting(t, broker.VHost(t), ladder.Config{Levels: 8}), new(fixture.WatchedConnection)
	p := fixture.HoldingPublisher(t, s.ladder, w.Config(s.url, false))
	require.True(t, w.Publish(t, p, s.ladder.Horizon()).Held)
	end := fixture.MemoryAlarm(t, broker)
	published := make(chan error, 1)
	go func() {
		published <- p.PublishDelayed(fixture.Unhurried(t), "work", 40*time.Second, amqp.Publishing{Body: fixture.Body(1)})
	}()
	require.Eventually(t, func() bool {
		return strings.Contains(w.Log.String(), "has confirmed nothing")
	}, testwait.Limit, 20*time.Millisecond)
	const rest = 15 * time.Second // a message that was written meanwhile would be this late
	time.Sleep(rest)
	require.ErrorIs(t, p.Healthy(), ladder.ErrBlocked)
	end()
	require.NoError(t, fixture.Receive(t, published))
	got := s.got.WaitFor(t, 1)
	fixture.RequireOnTime(t, got)
	assert.Less(t, got[0].At.Sub(got[0].NotBefore), rest/2)
}

func TestFaultSilentHoldingQueueIsAvoided(t *testing.T) {
	t.Parallel()
	broker := brokertest.Controlled(t)
	s, w := newHoldingSetting(t, broker.VHost(t), fixture.Slow()), new(fixture.WatchedConnection)
	p := fixture.HoldingPublisher(t, s.ladder, w.Config(s.url, false))
	require.True(t, w.Publish(t, p, time.Hour).Held)
	suspendQueue(t, broker, s.url, s.ladder.HoldingQueue("work"))
	assert.False(t, w.Publish(t, p, time.Hour).Held)
	assert.Contains(t, w.Log.String(), s.ladder.HoldingQueue("work")+": no confirm")
}
