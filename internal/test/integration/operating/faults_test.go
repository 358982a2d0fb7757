package operating_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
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

// gentle configures a ladder in which messages can wait long, but a canary is fast.
func gentle(change ...func(*ladder.Config)) ladder.Config {
	c := ladder.Config{Levels: 16, Unit: 100 * time.Millisecond}
	for _, f := range change {
		f(&c)
	}
	return c
}

// cutting breaks the proxy's connections repeatedly until the test ends.
func cutting(t *testing.T, proxy *brokertest.FaultProxy) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for ctx.Err() == nil {
			time.Sleep(5*time.Millisecond + rand.N(60*time.Millisecond))
			proxy.Cut()
		}
	}()
	t.Cleanup(func() { cancel(); <-ended })
}

// A connection that is lost halfway causes an error, never a report of a missing or invisible
// ladder.
func TestFaultLostConnectionsAreErrors(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, gentle())
	for name, change := range map[string]func(*ops.Config){
		"with the management API": func(*ops.Config) {}, "without it": withoutAPI,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			operator, proxy := s.through(change)
			cutting(t, proxy)
			whole, lost := 0, 0
			for range 40 {
				report, err := operator.Inspect(testwait.Context(t))
				if err != nil {
					lost++
					assertLost(t, err)
				} else {
					whole++
					assert.Empty(t, report.Findings)
					assert.NotContains(t, strings.Join(report.Unseen, "\n"), "the depth of queue")
				}
			}
			t.Logf("%d inspections were cut off, %d were not", lost, whole)
			assert.Positive(t, lost)
		})
	}
}

func assertLost(t *testing.T, err error) {
	t.Helper()
	// amqp091-go reports wrong credentials if the connection ends during the login.
	if !errors.Is(err, ladder.ErrAccessRefused) {
		assert.ErrorIs(t, err, ladder.ErrNotConnected)
	}
}

// However often moves and replays are interrupted, no message is lost.
func TestFaultInterruptedMovesLoseNothing(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	from, to := newSite(t, broker, gentle()), newSite(t, broker, gentle(fixture.Named("new")))
	const messages = 2000
	from.fill(messages, 20*time.Minute, time.Hour)
	for range 10 {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond+rand.N(400*time.Millisecond))
		_, err := hasty(from.operator).Move(ctx, to.operator, nil)
		cancel()
		if err == nil {
			break
		}
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	_, err := hasty(from.operator).Move(testwait.Context(t), to.operator, nil)
	require.NoError(t, err)
	// A hasty move can end while the statistics still count its last window as unacknowledged.
	from.until("none is left", func() bool { return from.inspect().Waiting == 0 })
	moved := int64(0)
	to.until("all are counted", func() bool {
		moved = to.inspect().Waiting
		return moved >= messages
	})
	t.Logf("%d of %d messages are there twice", moved-messages, messages)
	// Confirmed messages are acknowledged, even when the context ends. Only messages that were
	// published but not yet confirmed can be duplicated.
	assert.LessOrEqual(t, moved, int64(messages+10*100))
}

// A canceled move waits for the confirms that are on their way, and so leaves no duplicates.
func TestCanceledMoveFinishesItsBatch(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	from, to := newSite(t, broker, gentle()), newSite(t, broker, gentle(fixture.Named("new")))
	const messages, level = 101, 14 // a batch and one more message, all in the same level
	from.fill(messages, 40*time.Minute, 41*time.Minute)
	target, proxy := to.through()
	ctx, cancel := context.WithCancel(testwait.Context(t))
	defer cancel()
	ended := make(chan ops.Result, 1)
	go func() {
		result, err := from.operator.Move(ctx, target, func(r ops.Result) {
			if r.Done == messages-1 {
				proxy.Stall(brokertest.Downstream)
			}
		})
		assert.ErrorIs(t, err, context.Canceled)
		ended <- result
	}()
	to.waitForDepth(to.ladder.Level(level), messages)
	cancel()
	proxy.Pass()
	require.Equal(t, messages, fixture.Receive(t, ended).Done)
	assert.Zero(t, from.depth(from.ladder.Level(level)))
}

func TestMoveKeepsWhatIsTooLongForTheOtherLadder(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	from, to := newSite(t, broker, fixture.Slow()), newSite(t, broker, ladder.Config{Levels: 20, Unit: time.Minute})
	long := strings.Repeat("d", from.ladder.MaxDestination())
	for range 3 {
		route, err := from.ladder.Route(80*time.Minute, long)
		require.NoError(t, err)
		from.publish(route.Exchange, route.Key, amqp.Publishing{})
	}
	route, err := from.ladder.Route(80*time.Minute, boundDestination)
	require.NoError(t, err)
	from.publish(route.Exchange, route.Key, amqp.Publishing{})

	result, err := hasty(from.operator).Move(testwait.Context(t), to.operator, nil)
	require.NoError(t, err)
	assert.Equal(t, 3, result.Kept)
	assert.Equal(t, 1, result.Done)
	require.Len(t, result.Errors, 3)
	require.ErrorIs(t, result.Errors[0], ladder.ErrInvalidDestination)
	from.until("they are back", func() bool { return from.inspect().Waiting == 3 })
}

// A Move ends when one of its levels is deleted.
func TestMoveFromAQueueThatIsDeleted(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	from, to := newSite(t, broker, fixture.Slow()), newSite(t, broker, ladder.Config{Levels: 20, Unit: time.Minute})
	ctx := testwait.Context(t)
	ended := make(chan error, 1)
	begun := make(chan struct{}, 1)
	from.fill(1, time.Hour, 2*time.Hour)
	go func() {
		_, err := hasty(from.operator).Move(ctx, to.operator, func(ops.Result) { begun <- struct{}{} })
		ended <- err
	}()
	<-begun
	deleteQueue("PREFIX.level-01")(from)
	err := <-ended
	require.Error(t, err)
	require.NoError(t, ctx.Err(), "long before its context")
	if !errors.Is(err, ladder.ErrNotConnected) {
		require.ErrorContains(t, err, "NOT_FOUND") // it used the queue before it noticed the deletion
	}
}

func TestFindsThatTheManagementAPITellsNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	works := s.operator
	s.operator = s.newOperator(func(c *ops.Config) { c.ManagementURL = "http://127.0.0.1:1" })
	found := s.finds(ops.ManagementUnreachable, "management API")
	assert.Equal(t, ops.Warning, found.Severity)
	s.operator = works
	s.healthy()
}

func TestConnectErrors(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	wrong := s.newOperator(func(c *ops.Config) {
		c.Connection = fixture.ConnectionTo(s.broker.UserURL("nobody", "secret", s.vhost))
	})
	_, err := wrong.Inspect(testwait.Context(t))
	require.ErrorIs(t, err, ladder.ErrAccessRefused)
	require.NotErrorIs(t, err, ladder.ErrNotConnected)
	assert.NotContains(t, err.Error(), "secret")
	away := s.newOperator(func(c *ops.Config) { c.Connection = fixture.ConnectionTo("amqp://127.0.0.1:1/") })
	_, err = away.Inspect(testwait.Context(t))
	require.ErrorIs(t, err, ladder.ErrNotConnected)
}
