package operating_test

import (
	"regexp"
	"slices"
	"strings"
	"sync"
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
	"github.com/rabbitladder/ladder/ops"
)

// waitForPauseObjects waits until the given exchanges and queues are all that is left of pauses. The
// broker can still list a pause's lock, an exclusive queue, after its connection has closed.
func (s *site) waitForPauseObjects(want ...string) {
	s.Helper()
	var left []string
	testwait.Poll(testwait.Limit, func() bool {
		queues, err := s.broker.Queues(testwait.Context(s), s.vhost)
		require.NoError(s, err)
		left = slices.DeleteFunc(append(s.exchanges(), queues...), func(name string) bool { return !strings.Contains(name, "pause") })
		return slices.Equal(left, want)
	})
	assert.ElementsMatch(s, want, left)
}

func TestTheBrokerEndsAPause(t *testing.T) {
	t.Parallel()
	s, g, ctx := sharedShift(t, nil), newGate(), fixture.Unhurried(t)
	close(g.open)
	o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(s.user(ops.OperatorPermissions(s.ladder))) })
	require.NoError(t, o.PauseFor(ctx, workQueue, 2*time.Hour))
	s.send(3)
	for _, kind := range []string{declaringUser, passiveUser, earlyPassiveUser} {
		s.start(s.config(kind), g.handle)
	}
	s.logged("queue is paused", 3)

	var operators sync.WaitGroup
	for range 3 {
		operators.Go(func() { assert.NoError(t, o.PauseFor(ctx, workQueue, time.Hour)) })
	}
	operators.Go(func() { assert.NoError(t, o.Pause(ctx, workQueue)) })
	operators.Wait()
	require.NotContains(t, s.log.String(), "queue is resumed")

	end := time.Now().Add(2 * time.Second)
	require.NoError(t, o.PauseFor(ctx, workQueue, 2*time.Second))
	o.Close()
	s.eventually("a message is taken", func() bool { return g.started.Load() > 0 })
	assert.False(t, time.Now().Before(end), "the pause ended early")
	s.logged("queue is resumed", 3)
	s.waitForPauseObjects()
}

func TestPauseSaysWhenWhoAndWhy(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, fixture.Slow()), fixture.Unhurried(t)
	blind, began := s.newOperator(withoutAPI), time.Now()
	require.NoError(t, blind.With(ops.Intent{By: "anna", Note: "<b>down</b>\n"}).PauseFor(ctx, boundQueue, time.Hour))
	first := s.reported(boundQueue)
	assert.WithinRange(t, first.PausedSince, began, time.Now())
	assert.WithinRange(t, first.PausedUntil.Add(-time.Hour), began, time.Now())
	found, report := s.reports(ops.QueuePaused, "queue "+boundQueue, `"anna" paused it, with the note "<b>down</b>\n".`)
	assert.Regexp(t, `began at 20.* UTC .* ends at 20.* UTC \(in `, found.Problem)
	assert.Len(t, report.Findings, 1)

	require.NoError(t, blind.With(ops.Intent{By: "bob"}).PauseFor(ctx, boundQueue, 365*24*time.Hour))
	q := s.reported(boundQueue)
	assert.WithinRange(t, q.PausedUntil.Add(-365*24*time.Hour), began, time.Now())
	assert.Equal(t, []string{"anna", "<b>down</b>\n"}, []string{q.PausedBy, q.PauseNote})

	require.NoError(t, blind.With(ops.Intent{By: "bob", Note: strings.Repeat("ü\xff", 100_000)}).Pause(ctx, boundQueue))
	q = s.reported(boundQueue)
	assert.Equal(t, first.PausedSince, q.PausedSince)
	assert.Zero(t, q.PausedUntil)
	assert.Equal(t, "bob", q.PausedBy)
	assert.InDelta(t, 1020, len(q.PauseNote), 4)

	// The timer of the earlier pause no longer counts.
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDelete(entry.Of(s.ladder.String(), boundQueue).PauseTimer(), false, false, false)
		return err
	})
	assert.True(t, s.reported(boundQueue).Paused)

	require.NoError(t, blind.PauseFor(ctx, boundQueue, time.Hour))
	require.NoError(t, blind.Resume(ctx, boundQueue))
	s.waitForPauseObjects()
	require.NoError(t, blind.PauseFor(ctx, boundQueue, time.Hour))
	assert.Empty(t, s.reported(boundQueue).PauseNote)
	require.NoError(t, s.operator.RemoveByForce(ctx))
	s.waitForPauseObjects()
}

// A stored pause can consist of two marks without arguments, and an operator can delete the marks
// by hand.
func TestPauseForWithBareMarks(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, fixture.Slow()), fixture.Unhurried(t)
	names := entry.Of(s.ladder.String(), boundQueue)
	s.mark(names.PauseHint())
	s.mark(names.Paused())
	q := s.reported(boundQueue)
	assert.True(t, q.Paused)
	assert.Zero(t, q.PausedSince)
	s.pause(boundQueue)

	require.NoError(t, s.operator.Resume(ctx, boundQueue))
	s.pause(boundQueue)
	assert.NotZero(t, s.reported(boundQueue).PausedSince)

	require.NoError(t, s.operator.PauseFor(ctx, boundQueue, time.Hour))
	q = s.reported(boundQueue)
	assert.NotZero(t, q.PausedSince)
	assert.NotZero(t, q.PausedUntil)
	deleteQueue(names.PauseTimer())(s) // as its expiry does
	s.waitForPauseObjects()

	require.NoError(t, s.operator.With(ops.Intent{Note: "old"}).PauseFor(ctx, boundQueue, time.Hour))
	s.do(func(ch *amqp.Channel) error {
		require.NoError(t, ch.ExchangeDelete(string(names.Paused()), false, false))
		return ch.ExchangeDelete(string(names.PauseHint()), false, false)
	})
	s.waitForPauseObjects(names.PauseTimer())
}

// Permissions that were written by hand for the two marks have been enough for Pause and Resume.
func TestPauseNeedsNoPermissionForItsNote(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, fixture.Slow()), fixture.Unhurried(t)
	marks := `(level|echo)-paused|^` + regexp.QuoteMeta(boundQueue) + `$`
	o := s.newOperator(withoutAPI, func(c *ops.Config) {
		c.Connection = fixture.Patient(s.user(ops.Permissions{Configure: marks, Write: marks, Read: marks}))
	})
	require.NoError(t, o.With(ops.Intent{Note: "why"}).Pause(ctx, boundQueue))
	assert.True(t, s.reported(boundQueue).Paused)
	require.NoError(t, o.Resume(ctx, boundQueue))
	s.waitForPauseObjects()
}

func TestPauseForRefuses(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, fixture.Slow(classic)), testwait.Context(t)
	for _, d := range []time.Duration{-time.Hour, 0, time.Millisecond, 366 * 24 * time.Hour} {
		err := s.operator.PauseFor(ctx, boundQueue, d)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, "between 1s and 365d")
	}
	setPolicy("queues", "pause-timer", false, map[string]any{"expires": 60_000})(s)
	err := s.operator.PauseFor(ctx, boundQueue, time.Hour)
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	require.ErrorContains(t, err, "must not set expires")
	s.waitForPauseObjects()
	s.pause(boundQueue)
}

func TestFaultLongPauseEndsAfterARestart(t *testing.T) {
	t.Parallel()
	const d = 40 * time.Second
	broker, ctx := brokertest.Private(t), t.Context()
	s := newShift(t, broker, broker.URL(broker.LastingVHost(t)), nil)
	require.NoError(t, s.operator.With(ops.Intent{Note: "why"}).PauseFor(ctx, workQueue, d))
	q := s.reported(workQueue)
	require.NoError(t, broker.Stop(ctx))
	require.NoError(t, broker.Start(ctx))
	t.Logf("restarted %s before the end", time.Until(q.PausedUntil))
	for paused := true; paused; time.Sleep(time.Second / 2) {
		var err error
		paused, err = s.operator.IsPaused(ctx, workQueue)
		require.NoError(t, err)
		require.True(t, paused || time.Now().After(q.PausedUntil), "the pause ended early")
		require.Less(t, time.Since(q.PausedUntil), d+testwait.Limit)
	}
	t.Logf("ended %s late", time.Since(q.PausedUntil))
	s.waitForPauseObjects()
}
