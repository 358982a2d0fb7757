package consuming_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// refusingAll has the arguments of a queue that is always full.
func refusingAll() amqp.Table {
	return amqp.Table{"x-queue-type": "classic", "x-max-length": int64(0), "x-overflow": "reject-publish"}
}

// bindByConsumer lets a consumer declare and bind a queue, and stops it.
func bindByConsumer(t *testing.T, l *ladder.Ladder, url, queue string, arguments amqp.Table, destinations ...string) {
	t.Helper()
	config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, QueueArguments: arguments, Destinations: destinations}
	require.NoError(t, fixture.Start(t, l, config, doNothing)())
}

func TestFullOrDeletedQueueDelaysNoOthers(t *testing.T) {
	t.Parallel()
	const n = 50 // more than a level passes on without confirms
	l, url := twoLevels(t), brokertest.VHost(t)
	bindByConsumer(t, l, url, "full", refusingAll(), "order", "report")
	bindByConsumer(t, l, url, "retired", nil, "order", "legacy")
	bindByConsumer(t, l, url, "mailer", nil, "order")
	ch := fixture.OpenChannel(t, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})

	sendThroughALevel(t, l, p, "report", n)
	sendThroughALevel(t, l, p, "order", n)
	fixture.WaitForCount(t, url, "mailer", n)
	fixture.WaitForCount(t, url, "retired", n)

	_, err := ch.QueueDelete("retired", false, false, false)
	require.NoError(t, err)
	sendThroughALevel(t, l, p, "order", n)
	fixture.WaitForCount(t, url, "mailer", 2*n)
	sendThroughALevel(t, l, p, "legacy", 1)
	assert.Equal(t, "legacy", l.ParseDelivery(take(t, ch, l.ParkingQueue())).Destination, "only messages without a queue are parked")
	assert.Zero(t, fixture.MessagesIn(t, ch, l.ParkingQueue()))
}

func TestUndelayedMessageGoesStraightToItsQueue(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	ch := fixture.Declare(t, l, url)
	require.NoError(t, ch.Confirm(false))
	arguments := refusingAll()
	arguments["x-max-length"] = int64(1)
	_, err := ch.QueueDeclare("mailer", true, false, false, false, arguments)
	require.NoError(t, err)
	require.NoError(t, l.Bind(ctx, ch, "mailer", "mail"))
	r, err := l.Route(0, "mail")
	require.NoError(t, err)
	for _, fits := range []bool{true, false} {
		confirm, err := ch.PublishWithDeferredConfirm(r.Exchange, r.Key, false, false, amqp.Publishing{})
		require.NoError(t, err)
		assert.Equal(t, fits, confirm.Wait())
	}
	assert.Empty(t, take(t, ch, "mailer").Headers)
}

// A fanout exchange in the splitter's place would route the queue's messages to the wrong queues.
func TestForeignExchangeIsNotTakenForTheSplitter(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "mailer")
	key, err := l.BindingKey("news")
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("mailer", key, l.DeliveryExchange(), false, nil))
	name := entry.Of(l.String(), "mailer").Splitter()
	require.NoError(t, ch.ExchangeDeclare(name, "fanout", true, false, true, false, nil))
	require.NoError(t, ch.ExchangeBind(name, "", name, false, nil))

	require.ErrorContains(t, l.Bind(ctx, ch, "mailer", "news"), name)
	bindByConsumer(t, l, url, "mailer", nil, "news")
	require.NoError(t, ch.ExchangeDelete(name, false, false))
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	require.NoError(t, p.PublishDelayed(ctx, "news", time.Millisecond, amqp.Publishing{}))
	take(t, ch, "mailer")
}
