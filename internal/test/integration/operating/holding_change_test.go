package operating_test

import (
	"regexp"
	"slices"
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

func TestRealignUnblocksAHoldingQueue(t *testing.T) {
	t.Parallel()
	s := withoutStandIn(t)
	got := s.collect()
	s.putReady("clock behind", -time.Hour, 40*time.Minute)
	s.putReadyWithKey(s.heldKeys(boundDestination)[1], "header ignored", 20*time.Minute, 80*time.Minute)
	s.putReady("long delay", -time.Minute, 2*time.Hour)
	s.putReady("blocked", 0, time.Millisecond)
	result, err := s.operator.Realign(fixture.Unhurried(t), nil)
	require.NoError(t, err)
	assert.Equal(t, 2, result.Done)
	require.Len(t, result.Errors, 1)
	assert.ErrorContains(t, result.Errors[0], "message long delay: it blocks its holding queue")
	assert.Equal(t, "blocked", got.WaitFor(t, 1)[0].MessageId, brokertest.LostOrEarly)
	for _, queue := range []string{s.ladder.Level(2), s.ladder.Level(1), s.ladder.HoldingQueue(boundDestination)} {
		fixture.WaitForCount(t, s.url, queue, 1)
	}
}

func TestMoveWithoutTheAPINamesHoldingQueues(t *testing.T) {
	t.Parallel()
	from, to := withoutStandIn(t), newSite(t, brokertest.For(t).Broker, fixture.Slow(fixture.Named("new")))
	for _, key := range from.heldKeys(boundDestination) {
		from.putReadyWithKey(key, key, -time.Hour, 40*time.Minute)
	}
	result, err := from.newOperator(withoutAPI).Move(fixture.Unhurried(t), to.operator, nil)
	require.NoError(t, err, "this broker cannot hold messages")
	assert.Equal(t, 2, result.Done)
	fixture.WaitForCount(t, to.url, to.ladder.Level(2), 2)

	brokertest.UseHolding(t, from.url)
	result, err = from.newOperator(withoutAPI).Move(fixture.Unhurried(t), to.operator, nil)
	require.ErrorIs(t, err, ops.ErrHolding)
	assert.True(t, result.HoldingUnknown)
}

// A unit has ten minutes, so a message would outlast the test if its key were taken for a delay.
func TestHeldMessagesArriveAndReplayWithEitherKey(t *testing.T) {
	t.Parallel()
	s := withoutStandIn(t)
	got := s.collect()
	for _, key := range slices.Concat(s.heldKeys(boundDestination), s.heldKeys("nobody")) {
		s.putReadyWithKey(key, key, 0, time.Millisecond)
	}
	got.WaitFor(t, 2)
	fixture.WaitForCount(t, s.url, s.ladder.ParkingQueue(), 2)

	s.do(func(ch *amqp.Channel) error { return s.ladder.Bind(fixture.Unhurried(t), ch, boundQueue, "nobody") })
	result, err := s.operator.ReplayParked(fixture.Unhurried(t), nil, nil)
	require.NoError(t, err)
	assert.Equal(t, 2, result.Done)
	var destinations []string
	for _, a := range got.WaitFor(t, 4) {
		destinations = append(destinations, a.Destination)
	}
	assert.Equal(t, []string{boundDestination, boundDestination, "nobody", "nobody"}, destinations)
}

// The message is too new for the statistics when the move begins.
func TestFaultMoveCountsHeldMessages(t *testing.T) {
	t.Parallel()
	from, to := deployedWithHolding(t, fixture.Slow()), newSite(t, brokertest.For(t).Broker, fixture.Slow(fixture.Named("new")))
	require.NoError(t, from.passiveHolder().PublishDelayed(fixture.Unhurried(t), boundDestination, time.Hour, amqp.Publishing{}))
	result, err := from.operator.Move(fixture.Unhurried(t), to.operator, nil)
	var left *ladder.NotEmptyError
	require.ErrorAs(t, err, &left)
	assert.Equal(t, map[string]int{from.ladder.HoldingQueue(boundDestination): 1}, left.Messages)
	require.ErrorIs(t, err, ops.ErrHolding)
	assert.Equal(t, ops.Result{Holding: 1, HoldingLastDue: result.HoldingLastDue}, result)
	if from.broker.Holds() {
		assert.WithinDuration(t, time.Now().Add(time.Hour), result.HoldingLastDue, 5*time.Minute)
	}
}

func TestFaultCanaryTestsHoldingQueues(t *testing.T) {
	t.Parallel()
	// The canary's delays are longer than this limit.
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 2, MaxHoldingDelay: 100 * time.Millisecond})
	canary := func() *ops.CanaryReport {
		report, err := s.operator.Canary(fixture.Unhurried(t), ops.CanaryConfig{Random: -1, Tolerance: testwait.Limit})
		require.NoError(t, err)
		assertCanary(t, report)
		require.Len(t, report.Probes, 2)
		for k, p := range report.Probes {
			require.Equal(t, k, p.Level)
		}
		return report
	}
	brokertest.UseLevels(t, s.url)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t)))
	report := canary()
	assert.Empty(t, report.Holding)
	assert.Empty(t, report.HoldingUntested)

	brokertest.UseHolding(t, s.url)
	assert.Contains(t, canary().HoldingUntested, "`ladder --max-holding-delay 100ms --levels 2 declare`")

	require.NoError(t, s.operator.Declare(fixture.Unhurried(t)))
	s.until("the holding queues are tested", func() bool {
		report = canary()
		return report.HoldingUntested == ""
	})
	require.Len(t, report.Holding, len(s.ladder.HoldingQueues()))
	for i, name := range s.ladder.HoldingQueues() {
		assert.Equal(t, name, report.Holding[i].Queue)
	}
	assert.Equal(t, ops.PathPassed, pathOf(t, report, ops.PathHolding).Result)

	setPolicy("queues", "hold-3$", false, map[string]any{"dead-letter-routing-key": "astray"})(s)
	report = s.canaryFails(ops.PathHolding, ops.CanaryConfig{Random: -1, Tolerance: 3 * time.Second})
	assert.Contains(t, pathOf(t, report, ops.PathHolding).Detail, "hold-3 did not arrive")
	deletePolicy(false)(s)

	deleteExchange(s.ladder.HoldingQueues()[7])(s)
	s.until("a message takes the levels", func() bool {
		report = canary()
		return len(report.Holding) > 0
	})
	assert.Contains(t, report.HoldingUntested, "went another way")
	assert.Empty(t, report.Holding[7].Queue)
	assert.Equal(t, ops.PathSkipped, pathOf(t, report, ops.PathHolding).Result)
}

func TestDeclareRebindsOnlyExistingHoldingQueues(t *testing.T) {
	t.Parallel()
	s := deployedWithHolding(t, fixture.Slow())
	config := fixture.Slow()
	config.MaxHoldingDelay = -1
	off, err := ladder.New(config)
	require.NoError(t, err)
	inOrder(deleteQueue("PREFIX.hold-7"), unbind("PREFIX.hold-2", "PREFIX.hold-2", "#"))(s)
	require.NoError(t, s.operator.For(off).Declare(fixture.Unhurried(t)))
	report := s.inspect()
	assert.Len(t, report.Holding, 7)
	require.Len(t, report.Notes, 1)
	assert.Contains(t, report.Notes[0], "cannot reach 1 of the holding queues")
}

func TestDeclareNeedsNoPermissionForUnusedHoldingQueues(t *testing.T) {
	t.Parallel()
	s := deployedWithHolding(t, fixture.Slow())
	plain, err := ladder.New(fixture.Slow())
	require.NoError(t, err)
	const names = `^ladder\.4x10m\.(?!hold-|echo)`
	url := s.user(ops.Permissions{Configure: names, Write: names, Read: names})
	asking := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(url) })
	require.ErrorIs(t, asking.Declare(fixture.Unhurried(t)), ladder.ErrAccessRefused)
	require.NoError(t, asking.For(plain).Declare(fixture.Unhurried(t)))
}

func TestPassiveUsersUseImportedHoldingQueues(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, fixture.WithHolding(fixture.Slow(fixture.Named("a+b")))), fixture.Unhurried(t)
	brokertest.UseHolding(t, s.url)
	text, err := ops.Definitions(s.ladder, ops.DefinitionsConfig{VHost: s.vhost, Holding: true})
	require.NoError(t, err)
	require.NoError(t, s.broker.ImportDefinitions(ctx, text))
	got := s.collect()
	for _, permissions := range []ops.Permissions{
		ops.PublisherPermissions(s.ladder, true), ops.ConsumerPermissions(s.ladder, []string{boundQueue}, true),
	} {
		p := fixture.HoldingPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.user(permissions)), Passive: true})
		require.NoError(t, p.PublishDelayed(ctx, boundDestination, time.Second, amqp.Publishing{}))
		for _, q := range s.ladder.Holding().Queues {
			assert.Equal(t, q.Name == "a+b.4x10m.echo.lost", regexp.MustCompile(permissions.Read).MatchString(q.Name), "each echo purges one queue")
			assert.NotRegexp(t, permissions.Configure, q.Name)
		}
	}
	fixture.RequireOnTime(t, got.WaitFor(t, 2)) // the levels would take ten minutes

	s.do(func(ch *amqp.Channel) error { return s.ladder.DeclareHolding(ctx, ch) }) // with the same arguments
	assert.Equal(t, ops.Permissions{Configure: "^$", Write: `^ladder\.25x1s\.(level-|delivery$)`, Read: "^$"},
		ops.PublisherPermissions(fixture.MustLadder(t, ladder.Config{QueueType: ladder.Classic}), true))
}
