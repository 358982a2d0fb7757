package operating_test

import (
	"context"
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

func TestTemporaryQueueThatCanRefuseDelaysNoOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, c := s.ladder, fixture.Patient(s.url)
	stop := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: c, Queue: "pod", Destinations: []string{"price"},
		QueueArguments: amqp.Table{"x-queue-type": "classic", "x-expires": int64(3_600_000), "x-max-length": 1, "x-overflow": "reject-publish"},
	}, func(context.Context, *ladder.Delivery) error { return nil })
	require.NoError(t, stop())
	got := s.collect()
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c}), l, 50, "price", boundDestination)
	assert.Zero(t, fixture.AllArrived(t, 50, got))

	require.NoError(t, isolate(fixture.Unhurried(t), s.operator, checked, "pod"))
	assert.True(t, s.isIsolated("pod"))
	deleteQueue("pod")(s)
	assert.Empty(t, s.boundTo("price"))
}
