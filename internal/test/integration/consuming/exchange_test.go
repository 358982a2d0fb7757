package consuming_test

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/wire"
)

// Twins are messages that differ only in their way to the exchange. The body has the routing key,
// and AppId names the way.
var (
	twinKeys = []string{"order.created", "", "user.1.deleted"}
	twinWays = map[string]time.Duration{"without a delay": 0, "delayed": 70 * time.Millisecond}
	twins    = len(twinKeys) * (len(twinWays) + 1)
)

// publishTwins declares a topic exchange, binds queues to it, and publishes each key both directly
// and through the ladder.
func publishTwins(t *testing.T, l *ladder.Ladder, url, exchange string, queues ...string) {
	t.Helper()
	ch := fixture.OpenChannel(t, url)
	require.NoError(t, ch.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
	for _, queue := range queues {
		require.NoError(t, ch.QueueBind(queue, "#", exchange, false, nil))
	}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url), Exchange: exchange})
	for _, key := range twinKeys {
		msg := amqp.Publishing{AppId: "direct", MessageId: "id-" + key, Body: []byte(key), Headers: amqp.Table{"tenant": "north"}}
		require.NoError(t, ch.Publish(exchange, key, false, false, msg))
		for way, delay := range twinWays {
			msg.AppId, msg.MessageId = way, way+key
			require.NoError(t, p.PublishDelayed(testwait.Context(t), key, delay, msg))
		}
	}
}

// A twinView has the parts of a delivery that must not depend on the way. It has no times.
type twinView struct {
	Exchange, RoutingKey, Destination string
	Headers                           amqp.Table
	Deaths                            []ladder.Death
}

func assertTwinsMatch(t *testing.T, deliveries []*ladder.Delivery) {
	t.Helper()
	views := map[string]map[string]twinView{}
	for _, d := range deliveries {
		v := twinView{Exchange: d.Exchange, RoutingKey: d.RoutingKey, Destination: d.Destination, Headers: maps.Clone(d.Headers)}
		for _, withTime := range []string{ladder.HeaderNotBefore, ladder.HeaderFirstDue, ladder.HeaderFailureFirst, ladder.HeaderFailureLast, wire.HeaderOrigin} {
			delete(v.Headers, withTime)
		}
		for _, death := range d.Deaths {
			death.Time = time.Time{}
			v.Deaths = append(v.Deaths, death)
		}
		if views[d.AppId] == nil {
			views[d.AppId] = map[string]twinView{}
		}
		views[d.AppId][fmt.Sprintf("key %q, attempt %d", d.Body, d.Attempt)] = v
	}
	require.Len(t, views["direct"], len(deliveries)/(len(twinWays)+1))
	for way := range twinWays {
		assert.Equal(t, views["direct"], views[way], way)
	}
}

// failTwins fails all attempts of the twins in a queue. It compares them at each attempt, and in
// the failed queue.
func failTwins(t *testing.T, l *ladder.Ladder, url, queue string) {
	t.Helper()
	var got fixture.Arrivals
	config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, Retry: ladder.FixedSteps{30 * time.Millisecond, 30 * time.Millisecond}}
	fixture.Start(t, l, config, func(_ context.Context, d *ladder.Delivery) error {
		got.Add(d, queue)
		return fixture.ErrTest
	})
	assertTwinsMatch(t, fixture.FailedMessages(t, l, url, queue+".failed", twins))
	var attempts []*ladder.Delivery
	for _, a := range got.List() {
		attempts = append(attempts, a.Delivery)
	}
	assertTwinsMatch(t, attempts)
	assert.Zero(t, fixture.MessageCount(t, url, l.ParkingQueue()))
}

func declareTwinQueue(t *testing.T, url, queue string, arguments amqp.Table) *amqp.Channel {
	t.Helper()
	return fixture.Declaring(t, url, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
		return err
	})
}

func TestExchangeMessagesAreRetriedLikeDirectOnes(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	declareTwinQueue(t, url, "billing", amqp.Table{"x-queue-type": "quorum"})
	declareTwinQueue(t, url, "audit", nil)
	publishTwins(t, l, url, "shop.events", "billing", "audit")
	failTwins(t, l, url, "billing")
	assert.Equal(t, twins, fixture.MessageCount(t, url, "audit"), "another subscriber gets no retries")
}

func TestExchangeMessagesAreDeadLetteredLikeDirectOnes(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	fixture.Declare(t, l, url)
	for queue, c := range map[string]struct {
		arguments amqp.Table
		retried   bool
	}{
		"classic":          {arguments: amqp.Table{}},
		"classic-with-key": {arguments: amqp.Table{"x-dead-letter-routing-key": "dead"}},
		"quorum":           {arguments: amqp.Table{"x-queue-type": "quorum"}},
		"quorum-with-key":  {arguments: amqp.Table{"x-queue-type": "quorum", "x-dead-letter-routing-key": "dead"}},
		"to-a-queue":       {arguments: amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "to-a-queue.dead"}},
		"retried":          {arguments: amqp.Table{}, retried: true},
	} {
		t.Run(queue, func(t *testing.T) {
			t.Parallel()
			dead := queue + ".dead"
			arguments := amqp.Table{"x-dead-letter-exchange": dead}
			maps.Copy(arguments, c.arguments)
			declareTwinQueue(t, url, queue, arguments)
			ch := declareTwinQueue(t, url, dead, nil)
			require.NoError(t, ch.ExchangeDeclare(dead, "fanout", true, false, false, false, nil))
			require.NoError(t, ch.QueueBind(dead, "", dead, false, nil))
			publishTwins(t, l, url, queue+".events", queue)
			if c.retried {
				retryTwinsOnce(t, l, url, queue)
			}
			deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
			require.NoError(t, err)
			for range twins {
				require.NoError(t, fixture.Receive(t, deliveries).Reject(false))
			}
			failTwins(t, l, url, dead)
		})
	}
}

// retryTwinsOnce leaves the twins on their way back to a queue, for their second attempt.
func retryTwinsOnce(t *testing.T, l *ladder.Ladder, url, queue string) {
	t.Helper()
	var retried fixture.Arrivals
	config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, Retry: ladder.FixedSteps{30 * time.Millisecond}}
	stop := fixture.Start(t, l, config, func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return fixture.ErrTest
		}
		retried.Add(d, queue)
		return ladder.RetryAfter(70 * time.Millisecond)
	})
	retried.WaitFor(t, twins)
	require.NoError(t, stop())
}
