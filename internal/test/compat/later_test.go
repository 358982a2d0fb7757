package compat

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

// withLaterFeatures is the first release with the journal, timed pauses, the header ladder.origin,
// intervals, and spans that continue after a change.
const withLaterFeatures = "9874131"

// storedLater has the parts in testdata/stored/later, with the lines that they print for whole data.
var storedLater = map[string][]string{
	"journal": {
		`"retried" is retried, attempt 1, reason "busy"`, `"retried" waits`, `"retried" is succeeded, attempt 2, reason ""`,
		`"postponed" is postponed, attempt 1, reason "no quota"`, `"postponed" waits`, `"postponed" still waits`,
		`"replayed" is failed, attempt 1, reason "gone"`, `"replayed" is replayed, attempt 0, reason "maintenance"`,
		`"replayed" is succeeded, attempt 1, reason ""`,
		`"dropped" is failed, attempt 1, reason "gone"`, `"dropped" is dropped, attempt 0, reason "spam"`,
		`drop of 1 by anna`, `replay of 1 by anna`, `0 skipped, 0 dropped`,
	},
	"pause": {`for 20m0s by anna, because of maintenance`, `received "paused", during the pause: false`},
	"origin": {
		`received "retried" from amq.topic with order.created, attempt 2, priority 3, user: true`, `"retried" keeps the keys [audit]`,
		`received "failed" from amq.topic with order.created, attempt 1, priority 3, user: true`, `"failed" keeps the keys [audit]`,
		`received "expired" from amq.topic with order.expired, attempt 2, priority 0, user: false`,
		`"expired" has expired in inbox with [inbox], count 1, time: true`,
	},
	"schedules": {
		`listed "bill": @every 2w from 2100-02-01 09:00 in Europe/Berlin, third run 2100-03-01 08:00 UTC`,
		`received "sent" of bill, due 2020-01-04, from 2020-01-04 09:00 CET until 2100-01-04 09:00 CET`,
		`received "changed" of bill, due 2020-02-01, from 2020-01-04 09:00 CET until 2100-02-01 09:00 CET`,
	},
}

func TestDataOfLaterFeaturesSurvivesUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withLaterFeatures, storedLater)
}

// TestDataSharedWithTheLastRelease lets both versions retry each other's messages, check their
// origin, and write to one journal.
func TestDataSharedWithTheLastRelease(t *testing.T) {
	t.Parallel()
	old, current := lastRelease(t).program(t, "service/later"), workingTree(t).program(t, "service/later")
	shareQueue(t, old, current, func(s site, attempts int) {
		o, err := ops.New(ops.Config{Ladder: fixture.MustLadder(t, ladder.Config{Levels: 4}), Connection: fixture.Patient(s.url)})
		require.NoError(t, err)
		defer o.Close()
		r := o.JournalReader(time.Time{})
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			j, err := r.Read(t.Context())
			require.NoError(c, err)
			assert.Equal(c, attempts, attemptsIn(j))
			assert.Empty(c, slices.Collect(j.Retries(ops.Query{})))
			assert.Zero(c, j.Skipped)
		}, testwait.Limit, 500*time.Millisecond)
	})
}

// TestSpansContinueBetweenRelaysOfBothVersions runs the last release's relay, then both, and then
// only this version's. The interval changes at each step.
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
	s.relay(t)
	repeat("@every 1s", "both")
	old.stop()
	repeat("@every 2s", "new")
}
