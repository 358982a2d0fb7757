package operating_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestOperationsThatNeedTheManagementURL(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fail(1)
	ctx := testwait.Context(t)
	o := s.newOperator(func(c *ops.Config) { c.ManagementURL = "" })
	_, replayErr := o.ReplayFailed(ctx, boundQueue, nil)
	_, correctErr := o.CorrectFailed(ctx, boundQueue, func(*ladder.Delivery) bool { return true }, []byte("corrected"))
	_, parkedErr := o.ReplayParked(ctx, nil, nil)
	for _, err := range []error{replayErr, correctErr, parkedErr, o.Verify(ctx, ops.Error)} {
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		assert.Regexp(t, "ManagementURL.*AllowUnseenPolicies", err.Error())
	}
	s.waitForDepth(failedQueue, 1)
	require.NoError(t, s.newOperator(withoutAPI).Verify(ctx, ops.Error))
}

func TestReplayEndsIfTheAPIHidesTheTargetQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fail(1)
	hiding := s.filtered(func(r *http.Request) bool { return !strings.HasSuffix(r.URL.Path, "/"+boundQueue) })
	result, err := hiding.operator.ReplayFailed(testwait.Context(t), failedQueue, nil)
	require.ErrorContains(t, err, "AllowUnseenPolicies")
	assert.Zero(t, result.Done)
	s.waitForDepth(failedQueue, 1)
}

func TestReplayEndsIfTheAPIHidesTheBindings(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	fixture.FillStopped(t, s.ladder, s.url, 1)
	ctx := testwait.Context(t)
	hiding := s.filtered(func(r *http.Request) bool { return !strings.Contains(r.URL.Path, "/bindings") })
	_, err := hiding.operator.ReplayParked(ctx, nil, nil)
	require.ErrorContains(t, err, "AllowUnseenPolicies")
	_, err = hiding.operator.ReplayStopped(ctx, ops.ReplayStoppedConfig{Now: true}, nil)
	require.ErrorContains(t, err, "AllowUnseenPolicies")
	s.waitForDepth(s.ladder.StoppedQueue(), 1)
}

func TestVerifyFailsWhileTheAPIIsDown(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	ctx := testwait.Context(t)
	refusesAll := func(*http.Request) bool { return false }
	var findings *ops.FindingsError
	require.ErrorAs(t, s.filtered(refusesAll).operator.Verify(ctx, ops.Error), &findings)
	accepting := s.filtered(refusesAll, func(c *ops.Config) { c.AllowUnseenPolicies = true })
	require.NoError(t, accepting.operator.Verify(ctx, ops.Error))
}
