package consuming_test

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// These tests count what programs ask of the broker. Each answer is at most one round trip, and each
// refusal is one error in the broker's log.

// newLadderRefusals is the cost of learning that a ladder does not exist yet.
const newLadderRefusals = 1

// bccTestAnswers is the cost of testing a topic permission. Most of these answers share their round
// trips with others.
const bccTestAnswers = 4

// backgroundAnswers returns the most answers that renewing the ladder's bindings can have caused
// since a start. Its steps are at least half a second apart, and each may open a channel.
func backgroundAnswers(since time.Time) int { return 2 * int(time.Since(since)/(time.Second/2)) }

func doNothing(context.Context, *ladder.Delivery) error { return nil }

func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

// counting returns a proxy that counts the traffic of a virtual host in which nothing is held.
func counting(t *testing.T, url string) (proxy *brokertest.FaultProxy, through string) {
	t.Helper()
	brokertest.UseLevels(t, url)
	proxy, through = brokertest.Proxied(t, url)
	proxy.Traffic()
	return proxy, through
}

// startCost starts and stops consumers on one connection, and returns the traffic until they were ready.
func startCost(t *testing.T, l *ladder.Ladder, url string, configs ...ladder.ConsumerConfig) brokertest.Traffic {
	t.Helper()
	proxy, through := counting(t, url)
	connection := fixture.Patient(through)
	var consumers []*ladder.Consumer
	for _, config := range configs {
		config.Connection = connection
		c, err := ladder.NewConsumer(l, config)
		require.NoError(t, err)
		fixture.Internals.Subscriber(c).SetPauseInterval(fixture.Never)
		fixture.Internals.BinderOf(c).SetRenewInterval(fixture.Never)
		consumers = append(consumers, c)
	}
	stop := fixture.StartAtOnce(t, doNothing, consumers...)
	cost := proxy.Traffic()
	require.NoError(t, stop())
	return cost
}

func TestPublisherStartsInADozenRoundTrips(t *testing.T) {
	t.Parallel()
	const unit = time.Minute // a delay that ends during the start would need a second channel
	start := func(t *testing.T, l *ladder.Ladder, url string) brokertest.Traffic {
		t.Helper()
		proxy, through := counting(t, url)
		p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.Patient(through)})
		require.NoError(t, p.PublishDelayed(fixture.Unhurried(t), "work", l.Config().Unit, amqp.Publishing{}))
		return proxy.Traffic()
	}
	t.Run("first and second start", func(t *testing.T) {
		t.Parallel()
		l, url := fixture.MustLadder(t, ladder.Config{QueueType: ladder.Classic, Levels: 20, Unit: unit}), brokertest.VHost(t)
		for _, refusals := range []int{newLadderRefusals, 0} {
			began := time.Now()
			cost := start(t, l, url)
			assert.LessOrEqual(t, cost.Answers, 9+bccTestAnswers+backgroundAnswers(began))
			assert.Equal(t, refusals, cost.Refusals)
		}
	})
	t.Run("legacy ladder", func(t *testing.T) {
		t.Parallel()
		l, url := fixture.MustLadder(t, ladder.Config{Levels: 2, Unit: unit}), brokertest.VHost(t)
		fixture.Declare(t, fixture.Internals.LegacyChain(l), url)
		cost := start(t, l, url)
		assert.LessOrEqual(t, cost.Answers, 9+bccTestAnswers)
		assert.Equal(t, 1, cost.Refusals)
	})
}

func TestConsumerStartsInTwoDozenRoundTrips(t *testing.T) {
	t.Parallel()
	work := ladder.ConsumerConfig{Queue: "work", Destinations: numbered("work-", 40)}
	operator := func(t *testing.T, l *ladder.Ladder, url string) *ops.Operator {
		t.Helper()
		o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(url)})
		require.NoError(t, err)
		return o
	}
	foreign := func(arguments amqp.Table) func(*testing.T, *ladder.Ladder, string) {
		return func(t *testing.T, _ *ladder.Ladder, url string) {
			t.Helper()
			_, err := fixture.OpenChannel(t, url).QueueDeclare("work", true, false, false, false, arguments)
			require.NoError(t, err)
		}
	}
	for name, c := range map[string]struct {
		config   ladder.ConsumerConfig
		prepare  func(*testing.T, *ladder.Ladder, string)
		refusals int
	}{
		"own queue":               {config: work},
		"rate":                    {config: ladder.ConsumerConfig{Queue: "work", Destinations: work.Destinations, RateLimit: ladder.Rate{Messages: 100}}},
		"another's classic queue": {work, foreign(nil), 1},
		"another's quorum queue":  {work, foreign(amqp.Table{"x-queue-type": "quorum"}), 1},
		"temporary queue":         {config: ladder.ConsumerConfig{Queue: "work", QueueArguments: map[string]any{"x-expires": 3_600_000}}, refusals: 1},
		"passive": {ladder.ConsumerConfig{Queue: "work", Passive: true}, func(t *testing.T, l *ladder.Ladder, url string) {
			t.Helper()
			require.NoError(t, operator(t, l, url).Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: "work"}))
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := twoLevels(t), brokertest.VHost(t)
			if c.prepare != nil {
				c.prepare(t, l, url)
			}
			for _, start := range []string{"first", "second"} {
				began, answers, refusals := time.Now(), 25, c.refusals
				cost := startCost(t, l, url, c.config)
				answers += max(0, len(c.config.Destinations)-1) // the calls that remove direct bindings share a round trip
				if c.config.RateLimit.Messages > 0 {
					answers += 3 // once ready, it declares, joins and counts its roster, which can overtake startCost
				}
				if start == "second" {
					answers += backgroundAnswers(began)
				} else if !c.config.Passive {
					refusals += newLadderRefusals
				}
				t.Logf("%s start: %+v", start, cost)
				assert.LessOrEqual(t, cost.Answers, answers, start)
				assert.Equal(t, refusals, cost.Refusals, start)
			}
		})
	}
}

func TestIsolatedQueuesLogOneErrorTogether(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	ch, all := fixture.OpenChannel(t, url), string(entry.AllIsolated(l.String()))
	require.NoError(t, ch.ExchangeDeclare(all, "fanout", true, false, true, false, nil))
	require.NoError(t, ch.ExchangeBind(all, "", all, false, nil))
	var configs []ladder.ConsumerConfig
	for _, queue := range numbered("work-", 3) {
		configs = append(configs, ladder.ConsumerConfig{Queue: queue, Destinations: []string{queue}, FailedQueue: "failed"})
	}
	assert.Equal(t, newLadderRefusals+1+len(configs), startCost(t, l, url, configs...).Refusals, "each new entry queue is looked for")
	assert.Equal(t, 1, startCost(t, l, url, configs...).Refusals)
}

func TestReconnectingConsumerLogsNoError(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	_, err := fixture.OpenChannel(t, url).QueueDeclare("work", true, false, false, false, amqp.Table{"x-max-length": 10, "x-message-ttl": 60_000})
	require.NoError(t, err)
	proxy, through := counting(t, url)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Patient(through), Queue: "work", Destinations: []string{"work"}})
	require.NoError(t, err)
	fixture.Internals.Subscriber(c).SetPauseInterval(fixture.Never)
	fixture.StartConsumer(t, c, doNothing)
	first := proxy.Traffic()
	assert.Equal(t, newLadderRefusals+3, first.Refusals, "one for each argument that differs")

	proxy.Cut()
	require.Eventually(t, func() bool { return proxy.Traffic().Since(first).Answers > 10 && c.Healthy() == nil }, testwait.Limit, 5*time.Millisecond)
	assert.Zero(t, proxy.Traffic().Since(first).Refusals)
}

func TestIdleConsumerOpensNoChannels(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	proxy, through := counting(t, url)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Patient(through), Queue: "work", Destinations: []string{"work"}})
	require.NoError(t, err)
	fixture.Internals.Subscriber(c).SetPauseInterval(20 * time.Millisecond)
	fixture.Internals.BinderOf(c).SetRenewInterval(20 * time.Millisecond)
	fixture.StartConsumer(t, c, doNothing)
	started := proxy.Traffic()
	require.Eventually(t, func() bool { return proxy.Traffic().Since(started).Calls > 300 }, testwait.Limit, 5*time.Millisecond)
	assert.LessOrEqual(t, proxy.Traffic().Since(started).Channels, 3,
		"one for the requests on each connection, and one if a renewal meets the removal of direct bindings")
}

func TestRenewalRestoresWhatWasDeleted(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: "work", Destinations: []string{"work"}})
	require.NoError(t, err)
	fixture.Internals.BinderOf(c).SetRenewInterval(20 * time.Millisecond)
	fixture.StartConsumer(t, c, doNothing)
	ch, name := fixture.OpenChannel(t, url), l.EntryQueue("work")
	names := entry.Of(l.String(), "work")
	api, err := management.New(management.Config{URL: brokertest.For(t).Broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	vhost := fixture.VHostOf(t, url)
	bindings := func(exchange string) int {
		found, _ := api.BindingsFrom(t.Context(), vhost, exchange)
		return len(found)
	}
	key, err := l.BindingKey("work")
	require.NoError(t, err)
	for what, remove := range map[string]func() error{
		"destination":      func() error { return ch.ExchangeUnbind(names.Splitter(), key, l.DeliveryExchange(), false, nil) },
		"splitter":         func() error { return ch.ExchangeDelete(names.Splitter(), false, false) },
		"input":            func() error { return ch.ExchangeDelete(names.Input(), false, false) },
		"entry's binding":  func() error { return ch.QueueUnbind("work", "", name, nil) },
		"entry's exchange": func() error { return ch.ExchangeDelete(name, false, false) },
		"entry queue":      func() error { _, err := ch.QueueDelete(name, false, false, false); return err },
	} {
		require.NoError(t, remove(), what)
		require.Eventually(t, func() bool {
			return bindings(l.DeliveryExchange()) == 3 && bindings(names.Splitter()) == 2 && bindings(names.Input()) == 1 && bindings(name) == 1
		}, testwait.Limit, 20*time.Millisecond, what)
	}
}

func TestChecksAreQuietAndNoticeADeletedEntryQueue(t *testing.T) {
	t.Parallel()
	l := twoLevels(t)
	for queue, arguments := range map[string]map[string]any{
		l.EntryQueue("work"):          nil,
		entry.SharedQueue(l.String()): {"x-queue-type": "classic", "x-expires": time.Hour.Milliseconds()},
	} {
		url := brokertest.VHost(t)
		proxy, through := counting(t, url)
		var log fixture.LockedBuffer
		connection := fixture.Patient(through)
		connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: connection, Queue: "work", QueueArguments: arguments, Destinations: []string{"work"},
		})
		require.NoError(t, err)
		fixture.Internals.Subscriber(c).SetPauseInterval(fixture.Never)
		fixture.Internals.BinderOf(c).SetRenewInterval(fixture.Never)
		fixture.Internals.BinderOf(c).SetCheckInterval(20 * time.Millisecond)
		fixture.StartConsumer(t, c, doNothing)
		started := proxy.Traffic()
		require.Eventually(t, func() bool { return proxy.Traffic().Since(started).Calls > 12 }, testwait.Limit, 5*time.Millisecond)
		assert.Zero(t, proxy.Traffic().Since(started).Refusals, queue)

		_, err = fixture.OpenChannel(t, url).QueueDelete(queue, false, false, false)
		require.NoError(t, err)
		assert.True(t, testwait.Poll(testwait.Limit, func() bool {
			_, err := fixture.OpenChannel(t, url).QueueDeclarePassive(queue, true, false, false, false, nil)
			return err == nil
		}), queue)
		assert.Regexp(t, "WARN.*was deleted.*"+queue, log.String())
	}
}

// TestFaultLongManyIdleConsumers has a classic ladder, because 500 entry queues take long to
// declare.
func TestFaultLongManyIdleConsumers(t *testing.T) {
	t.Parallel()
	const consumers, callsASecond = 500, 50
	l, url := fixture.MustLadder(t, ladder.Config{Levels: 2, QueueType: ladder.Classic}), brokertest.VHost(t)
	proxy, through := counting(t, url)
	var log fixture.LockedBuffer
	connection := fixture.Patient(through)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	var all []*ladder.Consumer
	for _, queue := range numbered("work-", consumers) {
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: queue, Destinations: []string{queue}, FailedQueue: "failed"})
		require.NoError(t, err)
		all = append(all, c)
	}
	fixture.StartAtOnce(t, doNothing, all...)
	assert.Equal(t, newLadderRefusals, proxy.Traffic().Refusals)

	// On a busy machine, a period can include calls that were due before it.
	var idle brokertest.Traffic
	assert.True(t, testwait.Poll(testwait.Limit, func() bool {
		began, before := time.Now(), proxy.Traffic()
		require.Eventually(t, func() bool { return proxy.Traffic().Since(before).Calls > 3*consumers/2 }, testwait.Limit, 50*time.Millisecond)
		idle = proxy.Traffic().Since(before)
		t.Logf("in %v: %+v", time.Since(began), idle)
		return float64(idle.Calls) <= callsASecond*time.Since(began).Seconds()
	}), "each period had more than %d calls a second", callsASecond)
	assert.Less(t, idle.Channels, idle.Calls/10, "only when the broker is slow, and looks overlap")
	assert.Equal(t, 2, proxy.Connections())
	assert.NotContains(t, log.String(), "level=WARN")
}
