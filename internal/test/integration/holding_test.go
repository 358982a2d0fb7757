package integration_test

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
	"github.com/rabbitladder/ladder/ops"
)

// A holdingSetting is a ladder that may use holding queues, with a queue for the destination work.
type holdingSetting struct {
	ladder *ladder.Ladder
	url    string
	got    *arrivals
}

func newHoldingSetting(t *testing.T, url string, config ladder.Config) holdingSetting {
	t.Helper()
	l := mustLadder(t, config)
	brokertest.UseHolding(t, url)
	ch := declare(t, l, url)
	declareBound(t, ch, l, "work", "work")
	return holdingSetting{l, url, collect(t, ch, l, "work")}
}

// brisk configures a ladder whose levels deliver during a test.
var brisk = ladder.Config{Levels: 3, Unit: time.Second}

// A watchedConnection has the log and the events of a connection.
type watchedConnection struct {
	outcomes
	log lockedBuffer
}

func (w *watchedConnection) config(url string, passive bool) ladder.PublisherConfig {
	c := patient(url)
	c.Observer, c.Logger = w, slog.New(slog.NewTextHandler(&w.log, nil))
	return ladder.PublisherConfig{Connection: c, Passive: passive}
}

func (w *watchedConnection) fallbacks() int {
	return strings.Count(w.log.String(), `level=WARN msg="ladder: delays use the levels`)
}

// publish publishes a message to work, and returns its event.
func (w *watchedConnection) publish(t *testing.T, p *ladder.Publisher, delay time.Duration) ladder.PublishEvent {
	t.Helper()
	require.NoError(t, p.PublishDelayed(unhurried(t), "work", delay, amqp.Publishing{}))
	events, _ := w.seen()
	return events[len(events)-1]
}

// In the levels of a slow ladder, each of these messages would outlast the test.
func TestHeldMessagesAreNotRounded(t *testing.T) {
	t.Parallel()
	longest := strings.Repeat("n", 255-len(".4x10m.unroutable"))
	s, w := newHoldingSetting(t, brokertest.VHost(t), slow(named(longest))), new(watchedConnection)
	p := holdingPublisher(t, s.ladder, w.config(s.url, false))
	e := w.publish(t, p, time.Hour)
	assert.Equal(t, []any{true, -1, 1}, []any{e.Held, e.Level, e.Hops})

	batch := make([]ladder.Message, 20)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: 2*time.Second - time.Duration(i)*37*time.Millisecond}
	}
	require.NoError(t, p.PublishBatch(unhurried(t), batch))
	require.NoError(t, p.PublishDelayed(unhurried(t), "unbound", time.Second, amqp.Publishing{}))
	got := s.got.waitFor(t, len(batch))
	requireOnTime(t, got)
	for _, a := range got {
		assert.Equal(t, "work", a.Destination)
		assert.Empty(t, a.Expiration)
		assert.NotContains(t, a.Headers, "x-opt-delivery-time")
	}
	waitForCount(t, s.url, s.ladder.ParkingQueue(), 1)
}

func TestHeldRetriesAreNotRounded(t *testing.T) {
	t.Parallel()
	const delay = 1500 * time.Millisecond
	s := newHoldingSetting(t, brokertest.VHost(t), slow())
	connection := patient(s.url)
	p := holdingPublisher(t, s.ladder, ladder.PublisherConfig{Connection: connection})
	attempts := make(chan time.Time, 3)
	start(t, s.ladder, ladder.ConsumerConfig{
		Connection: connection, Queue: "mailer", Destinations: []string{"mail"}, Retry: ladder.FixedSteps{delay, delay},
	}, func(context.Context, *ladder.Delivery) error {
		attempts <- time.Now()
		return errTest
	})
	require.NoError(t, p.Publish(unhurried(t), "mail", amqp.Publishing{}))
	first, second, third := receive(t, attempts), receive(t, attempts), receive(t, attempts)
	assert.GreaterOrEqual(t, min(second.Sub(first), third.Sub(second)), delay, lostOrEarly)
	waitForCount(t, s.url, "mailer.failed", 1)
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
			return asUser(t, url, `^$`, `^ladder\.8x1s\.(level-|delivery$)`, `^$`)
		}, "access refused"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, w, others := newHoldingSetting(t, brokertest.VHost(t), ladder.Config{Levels: 8}), new(watchedConnection), new(watchedConnection)
			other := holdingPublisher(t, s.ladder, others.config(s.url, false))
			config := w.config(c.url(t, s.url), true)
			p := connecting(t, s.ladder, config)
			connecting(t, s.ladder, config) // it shares the echo and the line in the log
			require.EventuallyWithT(t, func(collect *assert.CollectT) {
				assert.ErrorContains(collect, awaitHolding(unhurried(t), p), c.reason)
			}, patience.Limit, 20*time.Millisecond)

			// In a holding queue, the long delay could block all that follow.
			assert.False(t, w.publish(t, p, time.Minute).Held)
			assert.False(t, w.publish(t, p, time.Second).Held)
			assert.True(t, others.publish(t, other, 4*time.Minute).Held)
			others.publish(t, other, time.Second)
			requireOnTime(t, s.got.waitFor(t, 2))
			assert.Equal(t, 1, w.fallbacks(), w.log.String())
			_, names := w.seen()
			assert.Equal(t, []string{"up"}, names)
		})
	}
}

// The broker changes between two echoes, so the publisher cannot know.
func TestHeldMessagesAreNeverEarly(t *testing.T) {
	t.Parallel()
	s, w := newHoldingSetting(t, brokertest.VHost(t), slow()), new(watchedConnection)
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.ShiftClock(0)
	p := holdingPublisher(t, s.ladder, w.config(through, false))
	proxy.ShiftClock(-time.Minute)
	w.publish(t, p, 2*time.Second)
	proxy.HideDeliveryTime()
	w.publish(t, p, 3*time.Second)
	requireOnTime(t, s.got.waitFor(t, 2))
}

func TestHoldingBeginsAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	s, w := newHoldingSetting(t, brokertest.VHost(t), slow()), new(watchedConnection)
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.HideDeliveryTime()
	config := w.config(through, false)
	p := connecting(t, s.ladder, config)
	require.Error(t, awaitHolding(unhurried(t), p))
	_, err := openChannel(t, s.url).QueueDeclarePassive(s.ladder.HoldingQueue("work"), true, false, false, false, nil)
	require.ErrorContains(t, err, "NOT_FOUND")

	proxy.ShiftClock(0)
	holdingPublisher(t, s.ladder, config)
	assert.True(t, w.publish(t, p, time.Hour).Held)
	assert.Equal(t, 1, w.fallbacks())
}

func TestRefusedMessagesTakeTheLevels(t *testing.T) {
	t.Parallel()
	const queue = "ladder.3x1s.hold-0"
	require.Equal(t, queue, mustLadder(t, brisk).HoldingQueue("work"))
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
			s, w := newHoldingSetting(t, brokertest.VHost(t), brisk), new(watchedConnection)
			ch := declaring(t, s.url, func(ch *amqp.Channel) error { return s.ladder.DeclareHolding(unhurried(t), ch) })
			config := w.config(asUser(t, s.url, ".*", c.write, ".*"), !c.heals)
			p := holdingPublisher(t, s.ladder, config)
			require.NoError(t, c.change(ch))

			batch := make([]ladder.Message, 50)
			for i := range batch {
				batch[i] = ladder.Message{Destination: "work", Delay: 5 * time.Second, Publishing: amqp.Publishing{MessageId: strconv.Itoa(i)}}
			}
			require.NoError(t, p.PublishBatch(unhurried(t), batch))
			assert.Zero(t, allArrived(t, len(batch), s.got), "duplicates")
			assert.Contains(t, w.log.String(), "exchange "+queue)
			if c.heals {
				require.Eventually(t, func() bool { return w.publish(t, p, s.ladder.Horizon()).Held }, patience.Limit, 200*time.Millisecond)
			} else {
				warned := w.fallbacks()
				assert.False(t, w.publish(t, p, s.ladder.Horizon()).Held)
				assert.Equal(t, warned, w.fallbacks())
			}
			_, names := w.seen()
			assert.Equal(t, []string{"up"}, names)
		})
	}
}

// The dead-letter worker of a queue stops at 32 messages that have no route.
func TestEchoesOfClosedConnectionsBlockNoOthers(t *testing.T) {
	t.Parallel()
	l, url := mustLadder(t, brisk), brokertest.VHost(t)
	brokertest.UseHolding(t, url)
	ch := declaring(t, url, func(ch *amqp.Channel) error { return l.DeclareHolding(unhurried(t), ch) })
	for range 40 {
		require.NoError(t, ch.Publish("ladder.3x1s.hold-echo", "gone", false, false, amqp.Publishing{Expiration: "0"}))
	}
	waitForCount(t, url, "ladder.3x1s.echo.lost", 40)
	holdingPublisher(t, l, ladder.PublisherConfig{Connection: patient(url)})
	assert.Less(t, messageCount(t, url, "ladder.3x1s.echo.lost"), 40, "an echo purges them")
}

// The broker closes the connection that purges a queue without a leader.
func TestFaultLostEchoesWithoutALeader(t *testing.T) {
	t.Parallel()
	const lost = "ladder.4x10m.echo.lost"
	s, w := newSite(t, brokertest.Controlled(t), slow()), new(watchedConnection)
	brokertest.UseHolding(t, s.url)
	require.NoError(t, s.operator.Declare(unhurried(t)))
	for range 40 {
		s.publish(lost, "", amqp.Publishing{})
	}
	waitForCount(t, s.url, lost, 40)
	s.tellMember(lost, "stop")
	defer s.tellMember(lost, "restart")
	p := connecting(t, s.ladder, w.config(s.user(ops.PublisherPermissions(s.ladder, true)), true))
	s.until("messages are held", func() bool {
		held := w.publish(t, p, time.Hour).Held
		_, names := w.seen()
		require.Equal(t, []string{"up"}, names, w.log.String())
		return held
	})
}

// The broker closes the connection that purges a stream, each time.
func TestFaultHarmfulEchoEndsOneConnection(t *testing.T) {
	t.Parallel()
	const lost = "ladder.4x10m.echo.lost"
	s, w := deployedWithHolding(t, slow()), new(watchedConnection)
	deleteQueue(lost)(s)
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(lost, true, false, false, false, amqp.Table{"x-queue-type": "stream"})
		return err
	})
	for range 40 {
		s.publish("", lost, amqp.Publishing{})
	}
	waitForCount(t, s.url, lost, 40)
	p := connecting(t, s.ladder, w.config(s.url, true))
	s.until("it has connected again", func() bool {
		_, names := w.seen()
		return len(names) >= 3
	})
	require.ErrorContains(t, awaitHolding(patience.Context(t), p), "purge queue "+lost)
	assert.False(t, w.publish(t, p, time.Hour).Held)
	_, names := w.seen()
	assert.Equal(t, []string{"up", "lost", "up"}, names)
	assert.Equal(t, 1, w.fallbacks())
}

func TestFaultSlowEchoDoesNotPostponeARepair(t *testing.T) {
	t.Parallel()
	const echo = "ladder.4x10m.hold-echo"
	s, w := deployedWithHolding(t, slow()), new(watchedConnection)
	proxy, through := brokertest.Proxied(t, s.url)
	p := holdingPublisher(t, s.ladder, w.config(through, false))
	ch := channelOn(t, s.conn)
	_, err := ch.QueueDeclare("copies", true, false, false, false, nil)
	require.NoError(t, errors.Join(err, ch.QueueBind("copies", "", echo, false, nil)))
	deleteExchange(s.ladder.HoldingQueue("work"))(s)
	require.False(t, w.publish(t, p, time.Hour).Held)
	s.until("an echo is on its way", func() bool { return messagesIn(t, ch, "copies") > 0 })
	proxy.StallBoth()
	time.Sleep(1500 * time.Millisecond) // the fault: it makes the echo slow
	proxy.Pass()
	require.Eventually(t, func() bool { return w.publish(t, p, time.Hour).Held }, patience.Limit, 200*time.Millisecond)
}

func TestNoHoldingWithoutADeliveryExchange(t *testing.T) {
	t.Parallel()
	l, url := mustLadder(t, brisk), brokertest.VHost(t)
	brokertest.UseHolding(t, url)
	declaring(t, url, func(ch *amqp.Channel) error { return l.DeclareHolding(unhurried(t), ch) })
	p := connecting(t, l, ladder.PublisherConfig{Connection: patient(url), Passive: true})
	require.ErrorIs(t, awaitHolding(unhurried(t), p), ladder.ErrTopologyMissing)
	require.ErrorIs(t, p.PublishDelayed(unhurried(t), "work", l.Horizon(), amqp.Publishing{}), ladder.ErrTopologyMissing)
}

// A message expires late by the time that it took to reach its holding queue, and then blocks that
// queue as long. In an alarm, that time has no limit unless the connection ends.
func TestFaultAlarmLeavesNoHeldMessageOnItsWay(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	s, w := newHoldingSetting(t, broker.VHost(t), ladder.Config{Levels: 8}), new(watchedConnection)
	p := holdingPublisher(t, s.ladder, w.config(s.url, false))
	require.True(t, w.publish(t, p, s.ladder.Horizon()).Held)
	end := memoryAlarm(t, broker)
	published := make(chan error, 1)
	go func() {
		published <- p.PublishDelayed(unhurried(t), "work", 12*time.Second, amqp.Publishing{Body: body(1)})
	}()
	require.Eventually(t, func() bool {
		return strings.Contains(w.log.String(), "has confirmed nothing")
	}, patience.Limit, 20*time.Millisecond)
	end()
	require.NoError(t, receive(t, published))
	requireOnTime(t, s.got.waitFor(t, 1))
}

func TestFaultSilentHoldingQueueIsAvoided(t *testing.T) {
	t.Parallel()
	broker := brokertest.Controlled(t)
	s, w := newHoldingSetting(t, broker.VHost(t), slow()), new(watchedConnection)
	p := holdingPublisher(t, s.ladder, w.config(s.url, false))
	require.True(t, w.publish(t, p, time.Hour).Held)
	suspendQueue(t, broker, s.url, s.ladder.HoldingQueue("work"))
	assert.False(t, w.publish(t, p, time.Hour).Held)
	assert.Contains(t, w.log.String(), s.ladder.HoldingQueue("work")+": no confirm")
}
