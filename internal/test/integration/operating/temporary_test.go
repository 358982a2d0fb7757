package operating_test

import (
	"context"
	"log/slog"
	"slices"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestMissingDeadLetterQueueIsFoundAndRepaired(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	ctx := fixture.Unhurried(t)
	for queue, target := range map[string]string{"pod": "pod.failed", "auto": "auto.failed", "other": "elsewhere"} {
		s.ruleQueues(queue, false, map[string]any{"dead-letter-exchange": "", "dead-letter-routing-key": target, "message-ttl": 0})
	}
	stop := fixture.Start(t, s.ladder, ladder.ConsumerConfig{
		Connection: fixture.Patient(s.url), Queue: "pod", QueueArguments: amqp.Table{"x-queue-type": "classic", "x-expires": int64(3_600_000)},
	}, func(context.Context, *ladder.Delivery) error { return nil })
	require.NoError(t, stop())
	for _, queue := range []string{"auto", "other"} {
		s.addQueue(queue, true, nil)
		require.NoError(t, s.operator.Bind(ctx, queue, queue))
	}

	for _, queue := range []string{"pod", "auto"} {
		found := s.finds(ops.DeadLetterQueueMissing, "queue "+queue)
		assert.Equal(t, ops.Error, found.Severity)
		assert.Contains(t, found.Remedy, " declare --consumer "+queue+"`")
		require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: queue}))
	}
	assert.Contains(t, s.finds(ops.DeadLetterQueueMissing, "queue other").Remedy, `queue "elsewhere"`)
	s.durableQueue("elsewhere", nil)
	assert.False(t, slices.ContainsFunc(s.inspect().Findings, func(f ops.Finding) bool { return f.Code == ops.DeadLetterQueueMissing }))
	s.publish("", "pod", amqp.Publishing{})
	fixture.WaitForCount(t, s.url, "pod.failed", 1)
}

func TestTemporaryQueueThatCanRefuseCanBeIsolated(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	var log fixture.LockedBuffer
	connection := fixture.Patient(s.url)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	stop := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: connection, Queue: "pod", Destinations: []string{"price"},
		QueueArguments: amqp.Table{"x-queue-type": "classic", "x-expires": int64(3_600_000), "x-max-length": 1, "x-overflow": "reject-publish"},
	}, func(context.Context, *ladder.Delivery) error { return nil })
	assert.Contains(t, log.String(), " isolate pod")
	require.NoError(t, stop())
	assert.Contains(t, s.finds(ops.DestinationRejects, "queue pod").Remedy, " isolate pod`")
	queues, err := s.operator.Isolate(ctx, ops.IsolateConfig{Queues: []string{"pod"}, Force: true})
	require.NoError(t, err)
	assert.Equal(t, []string{"pod"}, queues)

	got := s.collect()
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, 50, "price", boundDestination)
	assert.Zero(t, fixture.AllArrived(t, 50, got))

	_, err = fixture.ChannelOn(t, s.conn).QueueDelete("pod", false, false, false)
	require.NoError(t, err)
	s.findsSaying(ops.BindingMissing, "queue "+l.EntryQueue("pod"), "parks the messages for price")
}
