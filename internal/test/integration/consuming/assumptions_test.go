package consuming_test

import (
	"crypto/rand"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
)

// These tests show that RabbitMQ behaves as the fake broker in internal/test/sim does. They publish
// and consume with amqp091-go alone.

// A plainQueue is a queue of one test in the package's virtual host.
type plainQueue struct {
	t       *testing.T
	name    string
	kind    ladder.QueueType
	conn    *amqp.Connection
	channel *amqp.Channel // in confirm mode
}

func forEachQueueType(t *testing.T, singleActive bool, test func(*testing.T, plainQueue)) {
	t.Helper()
	for _, kind := range []ladder.QueueType{ladder.Classic, ladder.Quorum} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			conn := fixture.OpenConnection(t, brokertest.For(t).URL)
			q := plainQueue{t: t, name: "plain-" + rand.Text(), kind: kind, conn: conn, channel: fixture.ChannelOn(t, conn)}
			// A consumer's arguments have a delivery limit, without which a requeue can go to the end.
			arguments := declare.WithQueueDefaults(string(kind), amqp.Table{declare.SingleActive: singleActive})
			_, err := q.channel.QueueDeclare(q.name, true, false, false, false, arguments)
			require.NoError(t, err)
			require.NoError(t, q.channel.Confirm(false))
			test(t, q)
		})
	}
}

func (q plainQueue) publish(bodies ...string) {
	q.t.Helper()
	for _, body := range bodies {
		confirm, err := q.channel.PublishWithDeferredConfirm("", q.name, false, false, amqp.Publishing{Body: []byte(body)})
		require.NoError(q.t, err)
		fixture.Receive(q.t, confirm.Done())
		require.True(q.t, confirm.Acked())
	}
}

func (q plainQueue) waitFor(ready, consumers int) {
	q.t.Helper()
	require.EventuallyWithT(q.t, func(t *assert.CollectT) {
		got, err := q.channel.QueueDeclarePassive(q.name, true, false, false, false, nil)
		require.NoError(t, err)
		assert.Equal(t, amqp.Queue{Name: q.name, Messages: ready, Consumers: consumers}, got)
	}, testwait.Limit, 10*time.Millisecond)
}

const plainTag = "plain"

type plainConsumer struct {
	*amqp.Channel
	t          *testing.T
	deliveries <-chan amqp.Delivery
}

func (q plainQueue) consume(prefetch int) plainConsumer {
	q.t.Helper()
	ch := fixture.ChannelOn(q.t, q.conn)
	require.NoError(q.t, ch.Qos(prefetch, 0, false))
	deliveries, err := ch.Consume(q.name, plainTag, false, false, false, false, nil)
	require.NoError(q.t, err)
	return plainConsumer{ch, q.t, deliveries}
}

func (c plainConsumer) expect(body string) amqp.Delivery {
	c.t.Helper()
	d := fixture.Receive(c.t, c.deliveries)
	require.Equal(c.t, body, string(d.Body))
	return d
}

func TestBrokerDeliversInOrderWithinThePrefetch(t *testing.T) {
	t.Parallel()
	forEachQueueType(t, false, func(t *testing.T, q plainQueue) {
		t.Helper()
		c := q.consume(2)
		q.publish("a", "b", "c", "d")
		a := c.expect("a")
		c.expect("b")
		q.waitFor(2, 1)
		require.NoError(t, a.Ack(false))
		c.expect("c")
		q.waitFor(1, 1)
	})
}

func TestBrokerAcknowledgesAllEarlierTags(t *testing.T) {
	t.Parallel()
	forEachQueueType(t, false, func(t *testing.T, q plainQueue) {
		t.Helper()
		q.publish("a", "b", "c", "d", "e", "f", "g")
		c := q.consume(4)
		for i, body := range []string{"a", "b", "c", "d"} {
			require.EqualValues(t, i+1, c.expect(body).DeliveryTag)
		}
		require.NoError(t, c.Nack(2, false, true))
		require.EqualValues(t, 5, c.expect("b").DeliveryTag)
		require.NoError(t, c.Ack(3, true))
		c.expect("e")
		c.expect("f")
		require.NoError(t, c.Close())
		q.waitFor(5, 0)
		var left []string
		for next := q.consume(5); len(left) < 5; {
			left = append(left, string(fixture.Receive(t, next.deliveries).Body))
		}
		assert.ElementsMatch(t, []string{"b", "d", "e", "f", "g"}, left)
	})
}

func TestBrokerDeliversRoundRobinAndCountsConsumers(t *testing.T) {
	t.Parallel()
	forEachQueueType(t, false, func(t *testing.T, q plainQueue) {
		t.Helper()
		first, second := q.consume(10), q.consume(10)
		q.waitFor(0, 2)
		q.publish("a", "a", "b", "b")
		for _, c := range []plainConsumer{first, second} {
			c.expect("a")
			c.expect("b")
		}
		require.NoError(t, first.Close())
		q.waitFor(0, 1)
	})
}

func TestBrokerLeavesMessagesWithACancelledConsumer(t *testing.T) {
	t.Parallel()
	forEachQueueType(t, false, func(t *testing.T, q plainQueue) {
		t.Helper()
		q.publish("a", "b", "c")
		first := q.consume(2)
		a, b := first.expect("a"), first.expect("b")
		require.NoError(t, first.Cancel(plainTag, false))
		second := q.consume(10)
		second.expect("c")
		require.NoError(t, a.Ack(false))
		require.NoError(t, b.Nack(false, true))
		second.expect("b")
	})
}

func TestBrokerRequeuesToTheFrontAndCountsDeliveries(t *testing.T) {
	t.Parallel()
	forEachQueueType(t, false, func(t *testing.T, q plainQueue) {
		t.Helper()
		var want int64
		checkCount := func(d amqp.Delivery, counted bool) {
			if counted && q.kind == ladder.Quorum {
				want++
			}
			got, _ := table.Integer(d.Headers["x-delivery-count"])
			assert.Equal(t, want, got)
			assert.True(t, d.Redelivered)
		}
		q.publish("a", "b")
		first := q.consume(1)
		a := first.expect("a")
		require.NoError(t, first.Cancel(plainTag, false))
		require.NoError(t, a.Nack(false, true))
		q.waitFor(2, 0)

		second := q.consume(1)
		checkCount(second.expect("a"), version.Before(brokertest.For(t).Broker.Version(), 4, 3, 0))
		require.NoError(t, second.Close())
		q.waitFor(2, 0)
		checkCount(q.consume(1).expect("a"), true)
	})
}

func TestBrokerActivatesTheNextConsumerAtACancel(t *testing.T) {
	t.Parallel()
	forEachQueueType(t, true, func(t *testing.T, q plainQueue) {
		t.Helper()
		first, second := q.consume(2), q.consume(2)
		q.publish("a", "b", "c")
		first.expect("a")
		first.expect("b")
		if q.kind == ladder.Classic && version.Before(brokertest.For(t).Broker.Version(), 4, 0, 0) {
			t.Skip("a classic queue of RabbitMQ 3.10.8 does not send its ready messages to the next consumer at a cancel")
		}
		require.NoError(t, first.Cancel(plainTag, false))
		second.expect("c")
	})
}

func TestBrokerNamesTheQueueTypeWhenItRefusesAnOffset(t *testing.T) {
	t.Parallel()
	forEachQueueType(t, false, func(t *testing.T, q plainQueue) {
		t.Helper()
		_, err := q.channel.Consume(q.name, "", false, false, false, false, amqp.Table{"x-stream-offset": "next"})
		var refused *amqp.Error
		require.ErrorAs(t, err, &refused)
		assert.Regexp(t, "^PRECONDITION_FAILED .* of queue type rabbit_"+string(q.kind)+"_queue$", refused.Reason)
	})
}

func TestBrokerRefusesMissingObjectsAndExchangesInUse(t *testing.T) {
	t.Parallel()
	conn, name := fixture.OpenConnection(t, brokertest.For(t).URL), "plain-"+rand.Text()
	_, err := fixture.ChannelOn(t, conn).QueueDeclarePassive(name, true, false, false, false, nil)
	require.ErrorContains(t, err, "NOT_FOUND - no queue '"+name+"'")
	err = fixture.ChannelOn(t, conn).ExchangeDeclarePassive(name, amqp.ExchangeFanout, true, false, true, false, nil)
	require.ErrorContains(t, err, "NOT_FOUND - no exchange '"+name+"'")

	ch := fixture.ChannelOn(t, conn)
	require.NoError(t, ch.ExchangeDelete(name, true, false), "a missing exchange is unused")
	require.NoError(t, ch.ExchangeDeclare(name, amqp.ExchangeFanout, true, false, true, false, nil))
	require.NoError(t, ch.ExchangeBind(name, "", name, false, nil))
	require.ErrorContains(t, ch.ExchangeDelete(name, true, false), "PRECONDITION_FAILED - exchange '"+name+"'")
}
