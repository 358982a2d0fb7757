package publishing_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	"github.com/rabbitladder/ladder/middleware"
)

// declareAsNServiceBus makes the calls of NServiceBus's DelayInfrastructure.Build, in its order and
// with its types.
func declareAsNServiceBus(ch *amqp.Channel) error {
	return declareTheirs(ch, "nsb.v2.delay-level-%02d", "nsb.v2.delay-delivery", func(k int) amqp.Table {
		return amqp.Table{
			"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish",
			"x-message-ttl": int64(1) << k * 1000,
		}
	})
}

// declareAsCelery makes the calls of Kombu's declare_native_delayed_delivery_exchanges_and_queues,
// in its order. Kombu's client sends a number as 32 bits if it fits.
func declareAsCelery(queueType string) func(*amqp.Channel) error {
	return func(ch *amqp.Channel) error {
		return declareTheirs(ch, "celery_delayed_%d", "celery_delayed_delivery", func(k int) amqp.Table {
			arguments := amqp.Table{"x-queue-type": queueType, "x-overflow": "reject-publish", "x-message-ttl": int64(1) << k * 1000}
			if k <= 21 {
				arguments["x-message-ttl"] = int32(1) << k * 1000
			}
			if queueType == "quorum" {
				arguments["x-dead-letter-strategy"] = "at-least-once"
			}
			return arguments
		})
	}
}

// declareTheirs makes the calls that both programs share. arguments returns the arguments of level
// k, except for the exchange below.
func declareTheirs(ch *amqp.Channel, levels, delivery string, arguments func(k int) amqp.Table) error {
	level := func(k int) string { return fmt.Sprintf(levels, k) }
	key := "1.#"
	for k := 27; k >= 0; k-- {
		all := arguments(k)
		all["x-dead-letter-exchange"] = delivery
		if k > 0 {
			all["x-dead-letter-exchange"] = level(k - 1)
		}
		if err := ch.ExchangeDeclare(level(k), "topic", true, false, false, false, nil); err != nil {
			return err
		}
		if _, err := ch.QueueDeclare(level(k), true, false, false, false, all); err != nil {
			return err
		}
		if err := ch.QueueBind(level(k), key, level(k), false, nil); err != nil {
			return err
		}
		key = "*." + key
	}
	key = "0.#"
	for k := 27; k >= 1; k-- {
		if err := ch.ExchangeBind(level(k-1), key, level(k), false, nil); err != nil {
			return err
		}
		key = "*." + key
	}
	if err := ch.ExchangeDeclare(delivery, "topic", true, false, false, false, nil); err != nil {
		return err
	}
	return ch.ExchangeBind(delivery, key, level(0), false, nil)
}

func celery(t *testing.T, config ladder.CeleryConfig) *ladder.Ladder {
	t.Helper()
	l, err := ladder.Celery(config)
	require.NoError(t, err)
	return l
}

// Either program can declare the ladder first, and the other accepts it.
func TestInteropDeclareInEitherOrder(t *testing.T) {
	t.Parallel()
	brokertest.For(t)
	for name, c := range map[string]struct {
		ladder *ladder.Ladder
		theirs func(*amqp.Channel) error
	}{
		"NServiceBus":     {ladder.NServiceBusV2(), declareAsNServiceBus},
		"Celery, quorum":  {celery(t, ladder.CeleryConfig{}), declareAsCelery("quorum")},
		"Celery, classic": {celery(t, ladder.CeleryConfig{QueueType: ladder.Classic}), declareAsCelery("classic")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ours := func(ch *amqp.Channel) error { return c.ladder.Declare(testwait.Context(t), ch) }
			for _, order := range [][]func(*amqp.Channel) error{{c.theirs, ours, c.theirs}, {ours, c.theirs, ours}} {
				url := brokertest.VHost(t)
				ch := fixture.OpenChannel(t, url)
				for _, declare := range order {
					require.NoError(t, declare(ch))
				}
				require.NoError(t, fixture.Internals.RemoveIfEmpty(testwait.Context(t), c.ladder, ch))
				fixture.RequireGone(t, c.ladder, url)
			}
		})
	}
}

// A failsOnce is a handler that fails each message once, and records the second attempts.
type failsOnce struct {
	failed atomic.Int64
	early  atomic.Int64 // messages that came before they were due
	got    chan *ladder.Delivery
}

func (h *failsOnce) handle(_ context.Context, d *ladder.Delivery) error {
	if time.Now().Before(d.NotBefore) {
		h.early.Add(1)
	}
	if d.Attempt == 1 {
		h.failed.Add(1)
		return errors.New("once more")
	}
	h.got <- d
	return nil
}

func TestInteropWithNServiceBus(t *testing.T) {
	t.Parallel()
	l, url := ladder.NServiceBusV2(), brokertest.VHost(t)
	ch := fixture.Declaring(t, url, declareAsNServiceBus)
	// An endpoint in the conventional topology: a fanout exchange and a queue with its name.
	require.NoError(t, ch.ExchangeDeclare("billing", "fanout", true, false, false, false, nil))
	_, err := ch.QueueDeclare("billing", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("billing", "", "billing", false, nil))
	require.NoError(t, ch.ExchangeBind("billing", "#.billing", "nsb.v2.delay-delivery", false, nil))
	theirs := fixture.Collect(t, ch, l, "billing")

	h := &failsOnce{got: make(chan *ladder.Delivery, 10)}
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "shop", Destinations: []string{"shop"}, Retry: ladder.FixedSteps{time.Second}})
	require.NoError(t, err)
	stop := fixture.StartConsumer(t, c, h.handle)
	fixture.Receive(t, c.Ready())
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})

	before := time.Now()
	asked := map[string][2]time.Time{} // the earliest and the latest possible due time
	for _, delay := range []time.Duration{time.Second, 2 * time.Second, 2700 * time.Millisecond} {
		m := ladder.NServiceBusMessage("Sales.OrderPlaced, Sales", "application/json", []byte("{}"))
		m.MessageId = delay.String()
		earliest := time.Now().Add(delay).Truncate(time.Millisecond)
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "billing", delay, m))
		asked[m.MessageId] = [2]time.Time{earliest, time.Now().Add(delay)}
	}
	// In the conventional topology, a queue has an exchange with its name, which NServiceBus binds
	// before each delayed message. It is a second route to the queue, but does not deliver a second
	// copy.
	require.NoError(t, ch.ExchangeDeclare("shop", "fanout", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind("shop", "", "shop", false, nil))
	require.NoError(t, ch.ExchangeBind("shop", "#.shop", "nsb.v2.delay-delivery", false, nil))
	for level, delay := range map[int]int32{0: 1, 1: 3} {
		sent := time.Now().UTC()
		require.NoError(t, ch.PublishWithContext(testwait.Context(t), fmt.Sprintf("nsb.v2.delay-level-%02d", level), fixture.TheirBits(int(delay))+"shop", true, false, amqp.Publishing{
			MessageId: fmt.Sprint(delay), DeliveryMode: amqp.Persistent, Headers: amqp.Table{
				"NServiceBus.Transport.RabbitMQ.DelayInSeconds": delay,
				"NServiceBus.TimeSent":                          strings.Replace(sent.Format("2006-01-02 15:04:05.000000 Z"), ".", ":", 1),
				"NServiceBus.EnclosedMessageTypes":              "Shop.Remind, Shop",
			},
		}))
	}
	list := theirs.WaitFor(t, 3)
	fixture.RequireOnTime(t, list)
	for _, a := range list {
		assert.Equal(t, "billing", a.Destination)
		assert.False(t, a.NotBefore.Before(asked[a.MessageId][0]) || a.NotBefore.After(asked[a.MessageId][1]), "%s: %s, asked for %s", a.MessageId, a.NotBefore, asked[a.MessageId])
		assert.Equal(t, "Sales.OrderPlaced, Sales", a.Headers["NServiceBus.EnclosedMessageTypes"])
		delay, ok := a.Headers["NServiceBus.Transport.RabbitMQ.DelayInSeconds"].(int32)
		require.True(t, ok, "their tool takes 32 bits only")
		text, ok := a.Headers["NServiceBus.TimeSent"].(string)
		require.True(t, ok)
		sent, err := time.Parse("2006-01-02 15:04:05.000000 Z", text[:19]+"."+text[20:])
		require.NoError(t, err)
		assert.WithinDuration(t, before, sent, testwait.Limit)
		due := sent.Add(time.Duration(delay) * time.Second)
		assert.False(t, a.At.Before(due), brokertest.LostOrEarly+"early by their headers: due %s, came %s", due, a.At)
	}
	for range 2 {
		d := fixture.Receive(t, h.got)
		assert.Equal(t, "shop", d.Destination)
		assert.Equal(t, 2, d.Attempt)
		assert.GreaterOrEqual(t, d.Lateness, time.Duration(0), brokertest.LostOrEarly)
	}
	assert.Equal(t, int64(2), h.failed.Load())
	assert.Zero(t, h.early.Load(), brokertest.LostOrEarly)
	require.NoError(t, stop())
}

// A missing binding is no reason to declare 113 objects.
func TestInteropUnboundDestinationIsAnError(t *testing.T) {
	t.Parallel()
	l, url := ladder.NServiceBusV2(), brokertest.VHost(t)
	var log fixture.LockedBuffer
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.NewTextHandler(&log, nil))})})
	require.ErrorIs(t, p.PublishDelayed(testwait.Context(t), "nobody", 0, amqp.Publishing{}), ladder.ErrUnroutable)
	require.Never(t, func() bool { return strings.Contains(log.String(), "declared again") }, time.Second, 50*time.Millisecond)
	// A missing level is one. A publisher encodes what is left of the delay, so without the extra
	// hour a message that took a second to be sent would enter at level 19.
	_, err := fixture.OpenChannel(t, url).QueueDelete(l.Level(20), false, false, false)
	require.NoError(t, err)
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "nobody", 1<<20*time.Second+time.Hour, amqp.Publishing{}))
	fixture.WaitForCount(t, url, l.Level(20), 1)
	assert.Contains(t, log.String(), "declared again")
}

// A binding for shop also matches everything that ends in .shop. The binding for the retries of
// queue shop must not.
func TestInteropRetryReturnsToItsQueueAlone(t *testing.T) {
	t.Parallel()
	l, url := ladder.NServiceBusV2(), brokertest.VHost(t)
	consume := func(queue string) *failsOnce {
		h := &failsOnce{got: make(chan *ladder.Delivery, 10)}
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: queue, Destinations: []string{"shop"}, Retry: ladder.FixedSteps{time.Second}})
		require.NoError(t, err)
		stop := fixture.StartConsumer(t, c, h.handle)
		t.Cleanup(func() { assert.NoError(t, stop()) })
		fixture.Receive(t, c.Ready())
		return h
	}
	handlers := []*failsOnce{consume("shop"), consume("audit.shop")}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	for _, id := range []string{"first", "second"} {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "shop", 0, amqp.Publishing{MessageId: id}))
		for _, h := range handlers {
			d := fixture.Receive(t, h.got)
			assert.Equal(t, id, d.MessageId, "the one before came twice")
			assert.Equal(t, "shop", d.Destination)
		}
	}
}

func TestInteropWithCelery(t *testing.T) {
	t.Parallel()
	brokertest.For(t)
	for _, queueType := range []ladder.QueueType{ladder.Quorum, ladder.Classic} {
		t.Run(string(queueType), func(t *testing.T) {
			t.Parallel()
			l, url := celery(t, ladder.CeleryConfig{QueueType: queueType}), brokertest.VHost(t)
			ch := fixture.Declaring(t, url, declareAsCelery(string(queueType)))
			// A worker with a topic exchange, with the binding that it makes.
			require.NoError(t, ch.ExchangeDeclare("tasks", "topic", true, false, false, false, nil))
			_, err := ch.QueueDeclare("high", true, false, false, false, amqp.Table{"x-queue-type": string(queueType)})
			require.NoError(t, err)
			require.NoError(t, ch.ExchangeBind("tasks", "#.tasks.high", "celery_delayed_delivery", false, nil))
			require.NoError(t, ch.QueueBind("high", "#.tasks.high", "tasks", false, nil))
			theirs := fixture.Collect(t, ch, l, "high")

			h := &failsOnce{got: make(chan *ladder.Delivery, 10)}
			c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "shop", Destinations: []string{"shop"}, Retry: ladder.FixedSteps{time.Second}})
			require.NoError(t, err)
			stop := fixture.StartConsumer(t, c, middleware.AwaitDue(h.handle))
			fixture.Receive(t, c.Ready())
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})

			for i := range 3 {
				require.NoError(t, p.PublishDelayed(testwait.Context(t), "tasks.high", time.Duration(i)*time.Second+300*time.Millisecond, amqp.Publishing{Body: fixture.Body(i)}))
			}
			for _, countdown := range []time.Duration{1900 * time.Millisecond, 3100 * time.Millisecond} { // rounded down, and always from the top
				require.NoError(t, ch.PublishWithContext(testwait.Context(t), "celery_delayed_27", fixture.TheirBits(int(countdown.Seconds()))+"shop", false, false, amqp.Publishing{
					CorrelationId: countdown.String(), DeliveryMode: amqp.Persistent, ContentType: "application/json", ContentEncoding: "utf-8",
					Headers: amqp.Table{"lang": "py", "task": "remind", "id": countdown.String(), "eta": time.Now().Add(countdown).UTC().Format("2006-01-02T15:04:05.999999+00:00")},
				}))
			}
			list := theirs.WaitFor(t, 3)
			fixture.RequireOnTime(t, list)
			for _, a := range list {
				assert.Equal(t, "tasks.high", a.Destination)
			}
			for range 2 {
				d := fixture.Receive(t, h.got)
				assert.Equal(t, "shop", d.Destination)
				assert.GreaterOrEqual(t, d.Lateness, time.Duration(0), brokertest.LostOrEarly)
				assert.Equal(t, "remind", d.Headers["task"])
			}
			assert.Equal(t, int64(2), h.failed.Load())
			assert.Zero(t, h.early.Load(), brokertest.LostOrEarly+"AwaitDue has let something through too soon")
			require.NoError(t, stop())
		})
	}
}
