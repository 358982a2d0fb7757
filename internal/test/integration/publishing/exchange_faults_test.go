package publishing_test

import (
	"fmt"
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

// TestFaultExchangeBrokerKilled has messages fall due while the broker starts. A broker with Mnesia
// restores bindings in the order of their exchanges. The many bindings of "misc" therefore open a
// gap in which the ladder routes again, but "orders" does not.
func TestFaultExchangeBrokerKilled(t *testing.T) {
	t.Parallel()
	const messages, bindings = 200, 3000
	broker := brokertest.Private(t)
	fixture.LogQueuesOnFailure(t, broker)
	l := fixture.MustLadder(t, ladder.Config{Unit: 50 * time.Millisecond, Levels: 7})
	s := newExchangeSite(t, l, broker.URL(broker.LastingVHost(t)))
	s.declareTopic("misc")
	s.subscribe("misc", "misc", "", nil)
	for i := range bindings {
		require.NoError(t, s.ch.QueueBind("misc", fmt.Sprint("a.b.", i), "misc", true, nil))
	}
	s.declareTopic("orders")
	queues := []string{"classic", "quorum"}
	for _, queue := range queues {
		s.subscribe(queue, "orders", "order.*", amqp.Table{"x-queue-type": queue})
	}
	p := s.publisher("orders")
	require.NoError(t, broker.SaveQueues(testwait.Context(t)))
	s.delay(p, "order.created", messages)
	fixture.ClosePublisher(t, p)

	require.NoError(t, broker.Kill(testwait.Context(t)))
	require.NoError(t, broker.Start(t.Context()))
	for _, queue := range queues {
		got := s.collect(queue)
		if !testwait.Poll(testwait.Limit, func() bool { return got.Different() == messages }) && fixture.Release(t, broker) {
			fixture.AllArrived(t, messages, got, s.collect(queue))
			continue
		}
		fixture.AllArrived(t, messages, got)
	}
	assert.Zero(t, fixture.MessageCount(t, s.url, l.ParkingQueue()))
}

// TestFaultExchangeSubscriberIsFull has an exchange for each type of queue, with a full subscriber
// of that type and a healthy sibling.
func TestFaultExchangeSubscriberIsFull(t *testing.T) {
	t.Parallel()
	const messages, workerPrefetch, attempts = 80, 32, 4
	s := newExchangeSite(t, fixture.Small(t), brokertest.Controlled(t).VHost(t))
	// The classic queue dead-letters each message that it refuses, which counts the attempts.
	s.subscribe("refused", "amq.fanout", "", nil)
	refused, siblings := s.collect("refused"), map[string]*fixture.Arrivals{}
	for _, name := range []string{"quorum", "classic"} {
		arguments := amqp.Table{"x-queue-type": name, "x-max-length-bytes": 1000, "x-overflow": "reject-publish"}
		if name == "classic" {
			arguments["x-overflow"], arguments["x-dead-letter-exchange"] = "reject-publish-dlx", "amq.fanout"
		}
		s.declareTopic(name)
		s.subscribe(name, name, "#", arguments)
		s.subscribe(name+".sibling", name, "#", nil)
		siblings[name] = s.collect(name + ".sibling")
		require.True(t, testwait.Poll(testwait.Limit, func() bool {
			return !s.publishDirectly("", name, amqp.Publishing{MessageId: "filler", Body: make([]byte, 1000)})
		}))
		s.delay(s.publisher(name), "order.created", messages)
	}
	require.Eventually(t, func() bool { return len(refused.List()) > attempts*workerPrefetch }, testwait.Limit, 20*time.Millisecond)

	s.subscribe("others", "amq.topic", "#", nil)
	require.NoError(t, s.ladder.Bind(testwait.Context(t), s.ch, "others", "work"))
	s.delay(s.publisher("amq.topic"), "work", messages)
	s.delay(s.publisher(""), "work", messages)
	s.collect("others").WaitFor(t, 2*messages)

	for name, sibling := range siblings {
		assert.Less(t, sibling.Different(), messages, "the full %s queue holds messages back", name)
		s.collect(name).WaitFor(t, messages+1) // and the filler
		sibling.WaitFor(t, messages)
		copies := len(s.flush(sibling, name+".sibling")) - messages
		assert.Zero(t, copies, "copies for the sibling of the %s queue", name)
	}
	assert.Zero(t, s.parked())
}
