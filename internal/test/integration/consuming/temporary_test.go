package consuming_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
)

const anHour = int64(3_600_000)

func TestTemporaryQueueGetsObjectsWhenNeeded(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		ours, owners          amqp.Table
		autoDelete, transient bool
	}{
		"our x-expires":       {ours: amqp.Table{"x-queue-type": "classic", "x-expires": anHour, "x-max-length": 99}},
		"the owner's expires": {owners: amqp.Table{"x-queue-type": "quorum", "x-expires": anHour}},
		"auto-delete":         {owners: amqp.Table{"x-queue-type": "classic", "x-dead-letter-exchange": "amq.fanout"}, autoDelete: true},
		"transient":           {owners: amqp.Table{"x-queue-type": "classic"}, transient: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if test.transient && !version.Before(brokertest.For(t).Broker.Version(), 4, 3, 0) {
				t.Skip("the broker refuses transient queues")
			}
			l, url := twoLevels(t), brokertest.VHost(t)
			if test.owners != nil {
				fixture.Declaring(t, url, func(ch *amqp.Channel) error {
					_, err := ch.QueueDeclare("pod-1", !test.transient, test.autoDelete, false, false, test.owners)
					return err
				})
			}
			fixture.Start(t, l, ladder.ConsumerConfig{
				Connection: fixture.ConnectionTo(url), Queue: "pod-1", QueueArguments: test.ours, Destinations: []string{"price"},
				Retry: ladder.FixedSteps{time.Millisecond},
			}, func(context.Context, *ladder.Delivery) error { return fixture.ErrTest })
			exchanges, err := brokertest.For(t).Broker.Exchanges(testwait.Context(t), fixture.VHostOf(t, url))
			require.NoError(t, err)
			presence := entry.Of(l.String(), "pod-1").Presence() // the broker deletes it with the queue
			exchanges = slices.DeleteFunc(exchanges, func(name string) bool { return name == presence })
			assert.NotContains(t, strings.Join(exchanges, " "), "pod-1")
			assert.False(t, hasQueue(t, url, l.EntryQueue("pod-1")))
			assert.False(t, hasQueue(t, url, "pod-1.failed"))

			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
			for range 20 {
				require.NoError(t, p.PublishDelayed(testwait.Context(t), "price", 0, amqp.Publishing{}))
			}
			require.Eventually(t, func() bool { return hasQueue(t, url, "pod-1.failed") }, testwait.Limit, 200*time.Millisecond)
			for _, d := range fixture.FailedMessages(t, l, url, "pod-1.failed", 20) {
				assert.Equal(t, 2, d.Attempt)
			}
			assert.True(t, hasQueue(t, url, l.EntryQueue("pod-1")))
		})
	}
}

// TestTemporaryQueueDeadLettersToFailedQueue has the broker send messages there, which cannot wait
// for the queue to be declared.
func TestTemporaryQueueDeadLettersToFailedQueue(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	toFailed := func(queue string) amqp.Table {
		return amqp.Table{"x-queue-type": "classic", "x-expires": anHour, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue + ".failed"}
	}
	_, err := fixture.OpenChannel(t, url).QueueDeclare("foreign", true, true, false, false, toFailed("foreign"))
	require.NoError(t, err)
	connection := fixture.ConnectionTo(url)
	for failed, config := range map[string]ladder.ConsumerConfig{
		"ours.failed":    {Queue: "ours", QueueArguments: toFailed("ours")},
		"foreign.failed": {Queue: "foreign"},
		"for-a-policy":   {Queue: "pod-1", FailedQueue: "for-a-policy", QueueArguments: amqp.Table{"x-queue-type": "classic", "x-expires": anHour}},
	} {
		config.Connection = connection
		fixture.Start(t, l, config, failFirst(nil))
		assert.True(t, hasQueue(t, url, failed), failed)
		assert.False(t, hasQueue(t, url, l.EntryQueue(config.Queue)), config.Queue)
	}
}
