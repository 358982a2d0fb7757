package operating_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// Go mostly begins with the last file's tests, so the one that waits longest is here.

// A message that should have changed levels while the broker was down is late by up to the outage,
// even if it is due long after. Realign corrects that, even if it is killed in between. With this
// ladder's unit, four minutes correspond to ten with the default unit.
func TestFaultLongRealignAfterAnOutage(t *testing.T) {
	t.Parallel()
	const messages = 1500
	config := ladder.Config{Levels: 10, Unit: 400 * time.Millisecond}
	broker := brokertest.Private(t)
	late, onTime := newSite(t, broker, config), newSite(t, broker, config)
	var arrived [2]*fixture.Arrivals
	// Messages of 256 to 511 units then leave their first level, and are due up to 255 units later.
	hop := time.Now().Add(256 * config.Unit)
	for i, s := range []*site{late, onTime} {
		s.fill(messages, config.Unit, 600*config.Unit)
		arrived[i] = s.arrivals(t)
	}
	require.NoError(t, broker.SaveQueues(testwait.Context(t)))
	time.Sleep(time.Until(hop.Add(-2 * time.Second)))
	stopped := time.Now()
	require.NoError(t, broker.Stop(testwait.Context(t)))
	time.Sleep(time.Until(hop.Add(15 * time.Second)))
	require.NoError(t, broker.Start(t.Context()))
	t.Logf("the broker was away for %s", time.Since(stopped))

	m := mover{FromURL: onTime.url, ManagementURL: broker.ManagementURL(), From: onTime.ladder.Config()}
	killed := m.run(t, 2) && m.run(t, 4)
	assert.True(t, killed)
	m.run(t, 0)
	first := time.Now()
	// A dead-letter worker retries after ten seconds if no queue confirmed a message at the start.
	// Until then no one else can see those messages.
	onTime.until("workers hold nothing", func() bool {
		report, err := onTime.operator.Survey(testwait.Context(t))
		require.NoError(t, err)
		return time.Since(first) > 15*time.Second &&
			!slices.ContainsFunc(report.Levels, func(l ops.Level) bool { return l.DeadLettering == nil || *l.DeadLettering > 0 })
	})
	m.run(t, 0)
	last := time.Now()

	for _, a := range arrived {
		t.Logf("%d messages came twice", fixture.AllArrived(t, messages, a))
	}
	// lateness returns how late the messages were that were due in a period, the largest first.
	lateness := func(a *fixture.Arrivals, from, to time.Time) (all []time.Duration) {
		seen := map[string]bool{}
		for _, m := range a.List() {
			if !seen[m.MessageId] && m.NotBefore.After(from) && m.NotBefore.Before(to) {
				all = append(all, m.At.Sub(m.NotBefore))
			}
			seen[m.MessageId] = true
		}
		slices.Sort(all)
		slices.Reverse(all)
		return all
	}
	before, after := lateness(arrived[0], last, time.Now()), lateness(arrived[1], last, time.Now())
	require.Greater(t, len(before), 50, "due after the last one")
	require.Greater(t, len(after), 50, "due after the last one")
	median := func(all []time.Duration) time.Duration { return all[len(all)/2] }
	t.Logf("%d messages that were due after all: %s late at most, %s in the median", len(before), before[0], median(before))
	t.Logf("%d of the realigned ladder: %s late at most, %s in the median", len(after), after[0], median(after))
	held := lateness(arrived[1], first, last)
	t.Logf("%d due while workers held some: %d were more than a second late, by up to %s", len(held),
		slices.IndexFunc(append(held, 0), func(d time.Duration) bool { return d <= time.Second }), append(held, 0)[0])
	assert.Greater(t, before[0], 10*time.Second, "or there is nothing to repair")
	assert.Less(t, after[0], before[0]/4)
}
