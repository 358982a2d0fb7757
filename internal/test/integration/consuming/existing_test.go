package consuming_test

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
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
)

// existing are typical queues that a team already has.
var existing = map[string]amqp.Table{
	"classic, with nothing": nil,
	"classic, with a dead-letter exchange": {
		"x-queue-type": "classic", "x-dead-letter-exchange": "graveyard", "x-max-length": int64(1000), "x-max-priority": int64(5),
	},
	"quorum, with a delivery limit": {"x-queue-type": "quorum", "x-delivery-limit": int64(7), "x-max-length-bytes": int64(1 << 20)},
}

// TestExistingQueue retries messages of a plain client in a queue that the consumer did not
// declare. Failed ones go to an existing queue.
func TestExistingQueue(t *testing.T) {
	t.Parallel()
	for name, arguments := range existing {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.FaultLadder(t), brokertest.VHost(t)
			ch := fixture.Declaring(t, url, func(ch *amqp.Channel) error {
				_, err := ch.QueueDeclare("billing", true, false, false, false, arguments)
				return err
			})
			_, err := ch.QueueDeclare("graveyard", true, false, false, false, amqp.Table{"x-max-length": int64(1000)})
			require.NoError(t, err)
			for _, body := range []string{"a", "b", "broken"} {
				require.NoError(t, ch.Publish("", "billing", true, false, amqp.Publishing{Body: []byte(body)}))
			}
			type attempt struct {
				body   string
				number int
				at     time.Time
			}
			attempts := make(chan attempt, 100)
			steps := ladder.FixedSteps{50 * time.Millisecond, 500 * time.Millisecond}
			stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "billing", FailedQueue: "graveyard", Retry: steps},
				func(_ context.Context, d *ladder.Delivery) error {
					assert.Equal(t, "billing", d.Destination)
					attempts <- attempt{string(d.Body), d.Attempt, time.Now()}
					if string(d.Body) == "broken" || d.Attempt < 3 {
						return fixture.ErrTest
					}
					return nil
				})
			last := map[string]attempt{}
			for range 9 {
				a := fixture.Receive(t, attempts)
				before := last[a.body]
				assert.Equal(t, before.number+1, a.number)
				if before.number > 0 {
					assert.GreaterOrEqual(t, a.at.Sub(before.at), steps[before.number-1], brokertest.LostOrEarly)
				}
				last[a.body] = a
			}
			fixture.WaitForCount(t, url, "graveyard", 1)
			require.NoError(t, stop())
			assert.Zero(t, fixture.MessageCount(t, url, "billing"))
		})
	}
}

func TestStreamIsRefused(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	for _, arguments := range []amqp.Table{
		{"x-queue-type": "stream"},
		{"x-queue-type": "stream", "x-max-length-bytes": int64(1 << 30), "x-max-age": "1D"},
	} {
		ch := fixture.OpenChannel(t, url)
		_, err := ch.QueueDeclare("log", true, false, false, false, arguments)
		require.NoError(t, err)
		for _, passive := range []bool{false, true} {
			c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "log", Passive: passive})
			require.NoError(t, err)
			err = c.Run(testwait.Context(t), func(context.Context, *ladder.Delivery) error { return nil })
			require.ErrorIs(t, err, ladder.ErrInvalidConfig)
			require.ErrorContains(t, err, "queue log is a stream")
		}
		_, err = ch.QueueDelete("log", false, false, false)
		require.NoError(t, err)
	}
}

// TestConsumersDeclareAtOnce starts two versions of a service together that declare the queue with
// different arguments.
func TestConsumersDeclareAtOnce(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	consumers := make([]*ladder.Consumer, 4)
	for i := range consumers {
		var err error
		consumers[i], err = ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: fixture.ConnectionTo(url), Queue: "work", QueueArguments: map[string]any{"x-max-length": 1000 + i},
		})
		require.NoError(t, err)
	}
	stop := fixture.StartAtOnce(t, func(context.Context, *ladder.Delivery) error { return nil }, consumers...)
	require.NoError(t, stop())
}

// TestBindingsComeBack deletes the binding for retries, and then the whole ladder, under a running
// consumer.
func TestBindingsComeBack(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, ladder.Config{Name: "comes-back", Unit: time.Millisecond, Levels: 12}), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Retry: ladder.FixedSteps{10 * time.Millisecond},
	})
	require.NoError(t, err)
	fixture.Internals.BinderOf(c).SetRenewInterval(2 * time.Second)
	retried := make(chan string, 10)
	var published, finished atomic.Int64
	fixture.StartConsumer(t, c, func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return fixture.ErrTest
		}
		retried <- string(d.Body)
		finished.Add(1)
		return nil
	})
	comesBack := func(what string) {
		t.Helper()
		require.Eventually(t, func() bool {
			require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{Body: []byte(what)}))
			published.Add(1)
			select {
			case got := <-retried:
				return got == what
			case <-time.After(time.Second):
				return false // it was parked
			}
		}, 2*testwait.Limit, time.Millisecond, "%s", what)
	}
	require.NoError(t, l.Unbind(testwait.Context(t), ch, "work", l.RetryDestination("work")))
	comesBack("after a deleted binding")
	require.Eventually(t, func() bool { // a retry on its way would declare the ladder again
		return published.Load() == finished.Load()+int64(fixture.MessageCount(t, url, l.ParkingQueue()))
	}, testwait.Limit, 50*time.Millisecond)

	require.NoError(t, l.Remove(testwait.Context(t), ch, ladder.Force()))
	require.Eventually(t, func() bool { return c.Healthy() != nil }, 2*testwait.Limit, 50*time.Millisecond)
	require.ErrorIs(t, c.Healthy(), ladder.ErrTopologyMissing)
	fixture.RequireGone(t, l, url)
	require.NoError(t, l.Declare(testwait.Context(t), ch))
	comesBack("after a removed ladder")
	require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, time.Millisecond)
}

// TestLadderRemovedWhileHandlersWork has messages fail after the ladder was removed. The first
// retry declares it again, and the bindings for retries must exist before any message comes back.
//
// The consumer renews these bindings at the same time. From 3.12, a broker with Mnesia can confirm
// the second of two equal bindings before the first one routes, so a few retries may be parked.
func TestLadderRemovedWhileHandlersWork(t *testing.T) {
	t.Parallel()
	const messages = 60
	l, url := fixture.Small(t), brokertest.VHost(t)
	begun, release := make(chan struct{}, messages), make(chan struct{})
	retried := make(chan string, messages)
	fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: fixture.ConnectionTo(url), Queue: "work", Concurrency: messages, Retry: ladder.FixedSteps{10 * time.Millisecond},
	}, func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt > 1 {
			retried <- d.MessageId
			return nil
		}
		begun <- struct{}{}
		<-release
		return fixture.ErrTest
	})
	ch := fixture.OpenChannel(t, url)
	for i := range messages {
		require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{MessageId: strconv.Itoa(i)}))
	}
	for range messages {
		fixture.Receive(t, begun)
	}
	require.NoError(t, l.Remove(testwait.Context(t), ch, ladder.Force()))
	close(release)

	back := map[string]bool{fixture.Receive(t, retried): true} // from now on, the parking queue exists
	parked, err := ch.Consume(l.ParkingQueue(), "", true, false, false, false, nil)
	require.NoError(t, err)
	v := brokertest.For(t).Broker.Version()
	mayPark := version.AtLeast(v, 3, 12, 0) && version.Before(v, 4, 2, 0)
	for timeout := time.After(testwait.Limit); len(back) < messages; {
		select {
		case id := <-retried:
			back[id] = true
		case d, open := <-parked:
			require.True(t, open)
			require.True(t, mayPark, "retry %s was parked", d.MessageId)
			back[d.MessageId] = true
		case <-timeout:
			require.Fail(t, brokertest.LostOrEarly, "%d of %d retries were handled or parked", len(back), messages)
		}
	}
}

// TestMuxDuringAMigration consumes from a new ladder while messages still wait in the old one.
func TestMuxDuringAMigration(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	old, l := fixture.MustLadder(t, ladder.Config{Unit: 10 * time.Millisecond, Levels: 5}), fixture.Small(t)
	handled := make(chan int, 10)
	mux := ladder.Mux{"order.placed": func(_ context.Context, d *ladder.Delivery) error {
		handled <- d.Attempt
		if d.Attempt == 1 {
			return fixture.ErrTest
		}
		return nil
	}}
	config := ladder.ConsumerConfig{
		Connection: fixture.ConnectionTo(url), Queue: "orders", Destinations: mux.Destinations(), Retry: ladder.FixedSteps{time.Millisecond},
	}
	require.NoError(t, fixture.Start(t, old, config, mux.Handle)())
	fixture.Start(t, l, config, mux.Handle)
	p := fixture.NewPublisher(t, old, ladder.PublisherConfig{Connection: config.Connection})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "order.placed", 100*time.Millisecond, amqp.Publishing{}))
	assert.Equal(t, 1, fixture.Receive(t, handled))
	assert.Equal(t, 2, fixture.Receive(t, handled))
}

// TestPassiveConsumerWarns checks that the log names the binding that others must create.
func TestPassiveConsumerWarns(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	fixture.Declaring(t, url, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare("work", true, false, false, false, nil)
		return err
	})
	var log fixture.LockedBuffer
	stop := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.NewTextHandler(&log, nil))}), Queue: "work", Passive: true,
	}, func(context.Context, *ladder.Delivery) error { return nil })
	require.NoError(t, stop())
	assert.Contains(t, log.String(), "destination="+l.RetryDestination("work"))
}

// TestTwoEnvironmentsShareAQueue checks that the log names both ladders, once.
func TestTwoEnvironmentsShareAQueue(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	prod := fixture.MustLadder(t, ladder.Config{Name: "prod", Unit: time.Millisecond, Levels: 4})
	staging := fixture.MustLadder(t, ladder.Config{Name: "staging", Unit: time.Millisecond, Levels: 4})
	var log fixture.LockedBuffer
	got := make(chan *ladder.Delivery, 10)
	fixture.Start(t, prod, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.NewTextHandler(&log, nil))}), Queue: "mailer", Destinations: []string{"mail"},
	}, func(_ context.Context, d *ladder.Delivery) error { got <- d; return nil })
	p := fixture.NewPublisher(t, staging, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, staging.Bind(testwait.Context(t), fixture.OpenChannel(t, url), "mailer", "mail"))
	for _, delay := range []time.Duration{0, 3 * time.Millisecond, 5 * time.Millisecond} {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "mail", delay, amqp.Publishing{}))
		fixture.Receive(t, got)
	}
	assert.Equal(t, 1, strings.Count(log.String(), "ladder="+prod.String()+" other="+staging.String()), log.String())
}
