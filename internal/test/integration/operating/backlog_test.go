package operating_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestReplaySendsNothingThatWouldExpire(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	s.failIn("argument", amqp.Table{"x-message-ttl": 3000}, 5)
	s.failIn("policy", nil, 5)
	s.putPolicy("ttl", "^policy$", 0, map[string]any{"message-ttl": 3000})
	for queue, o := range map[string]*ops.Operator{"argument": s.newOperator(withoutAPI), "policy": s.operator} {
		for _, options := range [][]ops.ReplayFailedOption{{ops.DryRun()}, nil} {
			result, err := o.ReplayFailed(testwait.Context(t), queue, nil, options...)
			require.NoError(t, err)
			assert.Equal(t, []int{0, 5}, []int{result.Done, result.Kept})
			require.Len(t, result.Errors, 1)
			require.ErrorIs(t, result.Errors[0], ops.ErrNoRoom)
			require.ErrorContains(t, result.Errors[0], "a message TTL of 3s, and no consumer")
		}
	}
}

func TestReplayStopsWhenConsumersMissTheTTL(t *testing.T) {
	t.Parallel()
	const prefetch = 20
	s := newSmallSite(t)
	s.failIn("jobs", amqp.Table{"x-message-ttl": 8000}, 60)
	ch := fixture.ChannelOn(t, s.conn)
	require.NoError(t, ch.Qos(prefetch, 0, false))
	_, err := ch.Consume("jobs", "", false, false, false, false, nil) // it acknowledges nothing
	require.NoError(t, err)
	result, err := s.operator.ReplayFailed(testwait.Context(t), "jobs", nil)
	require.NoError(t, err)
	assert.Equal(t, []int{prefetch + 1, 60 - prefetch - 1}, []int{result.Done, result.Kept})
	require.Len(t, result.Errors, 1)
	require.ErrorContains(t, result.Errors[0], "too slow: the 1 in it can expire")
}

func TestReplayKeepsPaceWithoutSeeingPolicies(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t, withoutAPI)
	s.putPolicy("short", "^(idle|busy)$", 0, map[string]any{"max-length": 20})
	s.failIn("idle", nil, 100)
	depth := -1
	result, err := s.operator.ReplayFailed(testwait.Context(t), "idle", nil, ops.OnUnseen(func(string) { depth = s.depth("idle") }))
	require.NoError(t, err)
	assert.Zero(t, depth, "the warning comes first")
	assert.Equal(t, []int{21, 79}, []int{result.Done, result.Kept})
	require.Len(t, result.Errors, 1)
	require.ErrorIs(t, result.Errors[0], ops.ErrNoRoom)

	s.failIn("busy", amqp.Table{"x-message-ttl": 3_600_000}, 100)
	waitFor := s.consumeSlowly("busy")
	s.failIn("unlimited", amqp.Table{"x-queue-type": "quorum"}, 500)
	for queue, n := range map[string]int{"busy": 100, "unlimited": 500} {
		result, err = s.operator.ReplayFailed(testwait.Context(t), queue, nil)
		require.NoError(t, err)
		require.Equal(t, ops.Result{Done: n, Unseen: result.Unseen}, result)
	}
	waitFor(100)
}

func TestReplayWithoutSeeingPoliciesOutrunsSlowHandlers(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t, withoutAPI)
	s.putPolicy("short", "^limited$", 0, map[string]any{"max-length": 20})
	for queue, arguments := range map[string]amqp.Table{
		"unlimited": {"x-queue-type": "quorum"}, "lasting": {"x-message-ttl": 86_400_000}, "limited": nil,
	} {
		s.failIn(queue, arguments, 50)
		ch := fixture.ChannelOn(t, s.conn)
		require.NoError(t, ch.Qos(1, 0, false))
		_, err := ch.Consume(queue, "", false, false, false, false, nil) // it acknowledges nothing
		require.NoError(t, err)
		t.Run(queue, func(t *testing.T) {
			t.Parallel()
			result, err := s.operator.ReplayFailed(fixture.Unhurried(t), queue, nil)
			require.NoError(t, err)
			if queue != "limited" {
				require.Equal(t, ops.Result{Done: 50, Unseen: result.Unseen}, result)
				fixture.WaitForCount(t, s.url, queue, 49)
				return
			}
			assert.Equal(t, 1+20+2, result.Done, "two messages show the limit")
			require.Len(t, result.Errors, 1)
			require.ErrorIs(t, result.Errors[0], ops.ErrNoRoom)
			require.ErrorContains(t, result.Errors[0], "A policy may have dropped")
		})
	}
}
