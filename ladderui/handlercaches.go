package ladderui

import (
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// caches holds what a handler remembers between requests. It only saves work, so no request depends
// on an earlier one. The methods say what each event makes stale.
type caches struct {
	background backgroundTasks // fills the slow caches

	countsCache  cache[*ops.Report]
	lastReport   atomic.Pointer[ops.Report]  // gives the header the names of the cluster and vhost
	recentCounts atomic.Pointer[datedReport] // the last report, unless a change has outdated it
	statsCaches  [len(periods)]cache[map[string]ops.Backlog]

	surveyCache      cache[inspection]
	lastInspection   atomic.Pointer[datedReport] // the last result of Inspect
	lastFindingCount atomic.Pointer[findingCount]
	brokerLostAt     atomic.Pointer[time.Time] // when a renewal last failed to reach the broker

	groupCache       groupCache
	overviewLoadedAt atomic.Pointer[time.Time]

	journal          *ops.JournalReader
	hasJournal       atomic.Bool
	journalMissingAt atomic.Pointer[time.Time] // when the broker last reported that there is no journal
	journalCache     cache[*overview.Journal]

	timerCache cache[timerSummary]
}

// afterReading is called when a request has finished with a queue's messages. Counts that were
// taken meanwhile miss the messages that the request held, or include those that it has moved.
func (c *caches) afterReading() { c.countsCache.invalidate() }

// afterChange is called before a page shows the result of an action. The queue is the failed or
// parking queue that the action names, or "".
func (c *caches) afterChange(queue string, changesTimers bool) {
	c.countsCache.invalidate()
	c.recentCounts.Store(nil)
	c.surveyCache.invalidate()
	c.lastFindingCount.Store(nil)
	c.groupCache.invalidate(queue)
	if changesTimers { // counting a million timers is slow
		c.afterChangingTimers()
	}
}

func (c *caches) afterChangingTimers() { c.timerCache.invalidate() }

// afterContradiction is called when the counts show something that the shared survey does not.
func (c *caches) afterContradiction() { c.surveyCache.invalidate() }

// afterLosingBroker is called when a renewal has got no counts. The broker may have restarted.
func (c *caches) afterLosingBroker() {
	c.brokerLostAt.Store(new(time.Now()))
	c.surveyCache.invalidate()
}
