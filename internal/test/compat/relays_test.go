package compat

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// TestSpansContinueBetweenRelaysOfBothVersions runs the last release's relay, then both, and then
// only this version's. The interval changes at each step. The release also schedules timers all the
// time.
func TestSpansContinueBetweenRelaysOfBothVersions(t *testing.T) {
	t.Parallel()
	program := lastRelease(t).program(t, "timing")
	s := newSite(t)
	old := s.deploy(t, program)
	timers, pool := s.timers(t)
	var mu sync.Mutex
	spans, runs := map[string][2]time.Time{}, map[string]int{} // by identifier, and by body
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "billing", Destinations: []string{"bill"}}
	fixture.Start(t, fixture.MustLadder(t, ladder.Config{Levels: 4}), config, func(_ context.Context, d *ladder.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		if from, until, _ := timer.Span(d); from.Before(until) {
			spans[d.MessageId] = [2]time.Time{from, until}
			runs[string(d.Body)]++
		}
		return nil
	})
	repeat := func(cron, body string) {
		_, err := timers.Repeat(t.Context(), pool, timer.Recurring{Destination: "bill", Key: "bill", Cron: cron, Body: []byte(body)})
		require.NoError(t, err)
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			mu.Lock()
			defer mu.Unlock()
			require.GreaterOrEqual(c, runs[body], 2)
			sorted := slices.SortedFunc(maps.Values(spans), func(a, b [2]time.Time) int { return a[0].Compare(b[0]) })
			for i, span := range sorted[1:] {
				assert.WithinDuration(c, sorted[i][1], span[0], 0, brokertest.LostOrEarly+"a gap or an overlap")
			}
		}, testwait.Limit, 100*time.Millisecond)
	}

	repeat("@every 2s", "old")
	require.NoError(t, timers.Migrate(testwait.Context(t), pool))
	s.relay(t, timer.RelayConfig{})
	repeat("@every 1s", "both")
	requireTimersArrive(t, old)
	old.stop()
	repeat("@every 2s", "new")
}

// TestLastReleaseSendsNewTimers stores timers in the tables of the last release, before and after
// the migration. Only that release runs a relay.
func TestLastReleaseSendsNewTimers(t *testing.T) {
	t.Parallel()
	program := lastRelease(t).program(t, "timing")
	s := newSite(t)
	old := s.deploy(t, program)
	timers, pool := s.timers(t)
	store := func(body string) {
		event := timer.Timer{Destination: "mail", Key: "order-17", Deadline: time.Now().Add(time.Hour), Body: []byte(body)}
		_, err := timers.Schedule(t.Context(), pool, event)
		require.NoError(t, err)
	}
	store("packed")
	require.NoError(t, timers.Migrate(testwait.Context(t), pool))
	store("shipped")

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for _, body := range []string{"packed", "shipped"} {
			assert.True(c, slices.ContainsFunc(old.lines(), func(line string) bool { return strings.HasSuffix(line, " "+body) }), body)
		}
	}, testwait.Limit, 100*time.Millisecond)
}

// requireTimersArrive waits until testdata/timing has received each timer that it has scheduled.
func requireTimersArrive(t *testing.T, timing service) {
	t.Helper()
	ids := func(verb string) set {
		found := set{}
		for _, line := range timing.lines() {
			if words := strings.Fields(line); len(words) > 1 && words[0] == verb {
				found[words[1]] = true
			}
		}
		return found
	}
	scheduled := ids("scheduled")
	require.NotEmpty(t, scheduled)
	testwait.Poll(testwait.Limit, func() bool { return len(scheduled.without(ids("received"))) == 0 })
	require.Empty(t, scheduled.without(ids("received")), brokertest.LostOrEarly)
}

func (s site) timers(t *testing.T) (*timer.Timers, *pgxpool.Pool) {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), s.database)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	timers, err := timer.New(timer.Config{Schema: s.schema})
	require.NoError(t, err)
	return timers, pool
}

// relay runs a relay of the working tree.
func (s site) relay(t *testing.T, config timer.RelayConfig) {
	t.Helper()
	timers, pool := s.timers(t)
	l, err := ladder.New(ladder.Config{Levels: 4})
	require.NoError(t, err)
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{s.url}}})
	require.NoError(t, err)
	relay, err := timers.NewRelay(pool, publisher, config)
	require.NoError(t, err)
	done := make(chan error)
	go func() { done <- relay.Run(t.Context()) }()
	t.Cleanup(func() {
		assert.NoError(t, <-done)
		assert.NoError(t, publisher.Close(context.Background()))
	})
}
