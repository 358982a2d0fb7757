package operating_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

// The operator's locks are exclusive queues, which are always classic ones.
func TestFaultLongBrokerForbidsClassicQueues(t *testing.T) {
	t.Parallel()
	if version.Before(brokertest.For(t).Broker.Version(), 4, 3, 0) {
		t.Skip("this version of RabbitMQ may be unable to forbid classic queues")
	}
	broker, ctx := brokertest.Private(t), fixture.Unhurried(t)
	s := newSite(t, broker, ladder.Config{Levels: 1, Unit: time.Hour})
	target := newSite(t, broker, ladder.Config{Levels: 2, Unit: time.Hour})
	require.NoError(t, broker.Eval(testwait.Context(t), "application:set_env(rabbit, classic_queues_enabled, false)."))
	saysWhatItNeeds := func(operation string, err error) {
		t.Helper()
		assert.ErrorContains(t, err, "queue_types.classic.enabled", operation)
		assert.NotErrorIs(t, err, ladder.ErrNotConnected, operation)
	}

	long := strings.Repeat("q", 150) // the broker truncates its reason
	s.durableQueue(long, map[string]any{"x-queue-type": "quorum"})
	for _, queue := range []string{boundQueue, long} {
		require.NoError(t, s.operator.Pause(ctx, queue))
		assert.Len(t, s.pauseMarks(), 2)
		require.NoError(t, s.operator.Resume(ctx, queue))
		saysWhatItNeeds("timed pause", s.operator.PauseFor(ctx, queue, time.Hour))
		assert.Empty(t, s.pauseMarks())
	}

	s.publish(s.ladder.Level(0), "1."+boundDestination, dueInHalfAnHour("chosen"))
	for _, operation := range []ops.ActionKind{ops.ActionScan, ops.ActionStop} {
		_, err := (&pass{operation: operation, from: s}).run(ctx)
		saysWhatItNeeds(string(operation), err)
	}
	_, err := s.operator.Isolate(ctx, ops.IsolateConfig{Queues: []string{boundQueue}})
	saysWhatItNeeds("isolate", err)
	_, err = s.operator.Canary(ctx, ops.CanaryConfig{})
	saysWhatItNeeds("canary", err)
	s.does(1)(s.operator.Realign(ctx, nil))

	s.does(1)(s.newOperator(withoutAPI).Move(ctx, target.operator, nil))
}
