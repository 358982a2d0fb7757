package operating_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// newSiteWithMessages returns a site that has n failed, n parked and n stopped messages.
func newSiteWithMessages(t *testing.T, n int) *site {
	t.Helper()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1, Journal: true})
	ctx := fixture.Unhurried(t)
	require.NoError(t, s.operator.Declare(ctx))
	s.fail(n)
	s.park(n, "late")
	require.NoError(t, s.operator.Bind(ctx, boundQueue, "late"))
	fixture.FillStopped(t, s.ladder, s.url, n)
	return s
}

func TestADryRunChangesNothing(t *testing.T) {
	t.Parallel()
	s := newSiteWithMessages(t, 2)
	ctx := fixture.Unhurried(t)
	exchanges := s.exchanges()
	anyMessage := func(*ladder.Delivery) bool { return true }
	stopped := ops.ReplayStoppedConfig{To: "late"}

	s.does(2)(s.operator.ReplayFailed(ctx, boundQueue, nil, ops.DryRun()))
	s.does(1)(s.operator.CorrectFailed(ctx, boundQueue, anyMessage, []byte("corrected"), ops.DryRun()))
	s.does(2)(s.operator.DropFailed(ctx, boundQueue, "a test", nil, ops.DryRun()))
	s.does(2)(s.operator.ReplayParked(ctx, nil, nil, ops.DryRun()))
	s.does(2)(s.operator.DropParked(ctx, "a test", nil, ops.DryRun()))
	s.does(2)(s.operator.ReplayStopped(ctx, stopped, nil, ops.DryRun()))
	s.does(2)(s.operator.DropStopped(ctx, "a test", nil, ops.DryRun()))

	assert.ElementsMatch(t, exchanges, s.exchanges())
	for queue, n := range map[string]int{failedQueue: 2, s.ladder.ParkingQueue(): 2, s.ladder.StoppedQueue(): 2, boundQueue: 0} {
		s.waitForDepth(queue, n)
	}
	journal, err := s.operator.JournalReader(time.Time{}).Read(ctx)
	require.NoError(t, err)
	assert.Empty(t, journal.Actions(ops.Query{}))
}

func TestEachOperationHeedsFirst(t *testing.T) {
	t.Parallel()
	s := newSiteWithMessages(t, 5)
	ctx := fixture.Unhurried(t)
	readsTwo := func(seen ops.Scan, err error) {
		t.Helper()
		require.NoError(t, err)
		assert.Equal(t, 2, seen.Read)
	}
	two := ops.First(2)

	_, err := s.operator.DropFailed(ctx, boundQueue, "a test", nil, ops.First(-1))
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	readsTwo(s.operator.ScanFailed(ctx, boundQueue, func(*ladder.Delivery) bool { return true }, two))
	readsTwo(s.operator.ScanParked(ctx, func(ops.Parked) bool { return true }, two))
	readsTwo(s.operator.ScanStopped(ctx, everything, two))
	s.does(2)(s.operator.ReplayFailed(ctx, boundQueue, nil, two))
	s.does(2)(s.operator.DropFailed(ctx, boundQueue, "a test", nil, two))
	s.does(2)(s.operator.ReplayParked(ctx, nil, nil, two))
	s.does(2)(s.operator.DropParked(ctx, "a test", nil, two))
	s.does(2)(s.operator.ReplayStopped(ctx, ops.ReplayStoppedConfig{To: "late"}, nil, two))
	s.does(2)(s.operator.DropStopped(ctx, "a test", nil, two))

	for _, queue := range []string{failedQueue, s.ladder.ParkingQueue(), s.ladder.StoppedQueue()} {
		s.waitForDepth(queue, 1)
	}
}

func TestUntilEndsACorrection(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	s.fail(1000)
	hasRead := false
	noMessage := func(*ladder.Delivery) bool {
		hasRead = true
		return false
	}
	result, err := s.operator.CorrectFailed(fixture.Unhurried(t), boundQueue, noMessage, nil, ops.Until(func() bool { return hasRead }))
	require.NoError(t, err)
	assert.Less(t, result.Kept, 200)
}

func TestAListCountsTheUnmarkedMessagesThatItSkips(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	s.durableQueue("errors", nil)
	s.put("errors", 3, func(int) amqp.Publishing { return amqp.Publishing{} })
	named := s.newOperator(func(c *ops.Config) { c.FailedQueues = []string{"errors"} })
	for o, skipped := range map[*ops.Operator]int{s.operator: 3, named: 0} {
		unlisted := 0
		listed, err := o.ListFailed(testwait.Context(t), "errors", 10, ops.OnCut(func(n int) { unlisted = n }))
		require.NoError(t, err)
		assert.Len(t, listed, 3-skipped)
		assert.Equal(t, skipped, unlisted)
		seen, err := o.ScanFailed(testwait.Context(t), "errors", func(*ladder.Delivery) bool { return true })
		require.NoError(t, err)
		assert.Equal(t, ops.Scan{Read: 3, Skipped: skipped}, seen)
	}
}

func TestOnCutCountsWhatAListLeavesOut(t *testing.T) {
	t.Parallel()
	s := newSiteWithMessages(t, 5)
	ctx := fixture.Unhurried(t)
	var unlisted []int
	onCut := ops.OnCut(func(n int) { unlisted = append(unlisted, n) })

	_, err := s.operator.ListFailed(ctx, boundQueue, 2, onCut)
	require.NoError(t, err)
	_, err = s.operator.ListParked(ctx, 4, onCut)
	require.NoError(t, err)
	_, err = s.operator.ListParked(ctx, 5, onCut)
	require.NoError(t, err)
	assert.Equal(t, []int{3, 1}, unlisted)
}
