package ladderui

import (
	"cmp"
	"context"
	"html/template"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/ops"
)

// This file groups the messages of failed queues by reason, and those of parking queues by
// destination.

const (
	maxGroupedQueues   = 50               // the fullest queues are chosen
	groupingTimeout    = 10 * time.Second // after this time, a request starts no more scans
	maxConcurrentScans = 4                // each scan uses a connection
	// Small queues are scanned on every page load, even if their cached groups seem valid. These
	// constants limit the extra work of one page load.
	maxRescanMessages = 1000
	maxRescanQueues   = 8
	maxRescanBytes    = 4 << 20 // per queue
)

// A groupsPage has the groups of all failed queues, or of all parking queues.
type groupsPage struct {
	Queues          []groupedQueue
	NoManagementAPI bool
}

func (h *handler) showFailed(r *request) (any, error) {
	report, err := h.queueCountsForPage(r)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), optionalDataTimeout)
	defer cancel()
	stats, _ := h.backlogStats(ctx, report, requestedPeriod(r)) // without statistics, queues are just rescanned more often
	queues := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.ParkingLadder != nil })
	return groupsPage{h.groupQueues(r, queues, stats), report.FailedQueues == nil}, nil
}

func (h *handler) showParked(r *request) (_ any, err error) {
	var report *ops.Report
	r.runWithProgress("Asking the broker.", func() {
		report, err = h.askBroker(r.Context(), h.Operator.Survey) // unlike queueCounts, Survey lists the bindings
	})
	if err != nil {
		return nil, err
	}
	r.brokerReport = report
	h.rememberReport(report)
	queues := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.ParkingLadder == nil })
	page := groupsPage{Queues: h.groupQueues(r, queues, nil)}
	for _, g := range page.Queues {
		g.addBindingHints(report)
	}
	return page, nil
}

// A groupedQueue is a queue with the groups of all its messages. It has no groups if the queue
// could not be scanned completely.
type groupedQueue struct {
	Queue queue
	groupSummary
	TooLarge bool
	// ScannedAt is the time of the groups, or zero. NeedsScan is true in a renewal, if the queue has
	// changed since then.
	ScannedAt time.Time
	NeedsScan bool
}

func (g groupedQueue) Link() template.URL { return pageURL("messages", "queue", g.Queue.Name) }

// Ungrouped reports whether grouping failed or was skipped for a queue that may contain messages.
func (g groupedQueue) Ungrouped() bool {
	return len(g.Groups) == 0 && g.Queue.mayHaveMessages()
}

// groupQueues groups each queue's messages, and returns the fullest queue first. It omits queues
// that are known to be empty.
func (h *handler) groupQueues(r *request, queues []queue, stats map[string]ops.Backlog) (all []groupedQueue) {
	for _, q := range queues {
		switch {
		case !q.mayHaveMessages():
			h.groupCache.forgetEmpty(q.Name, r.isRenewal)
		case q.length() <= overview.MaxGroupedMessages:
			all = append(all, groupedQueue{Queue: q})
		case r.isRenewal && h.groupCache.has(q.Name): // its groups stay until the next load
			all = append(all, groupedQueue{Queue: q})
		default:
			h.groupCache.forget(q.Name)
			all = append(all, groupedQueue{Queue: q, TooLarge: true})
		}
	}
	slices.SortStableFunc(all, func(a, b groupedQueue) int { return cmp.Compare(b.Queue.length(), a.Queue.length()) })
	toScan := h.groupCache.fillFromCache(all, stats)
	if !r.isRenewal {
		h.scanQueues(r, toScan)
		return all
	}
	for g, version := range toScan {
		g.keepGroups(h.groupCache.get(g.Queue.Name), version)
	}
	return all
}

// scanQueues sets the groups of as many queues as it can start to scan within groupingTimeout.
func (h *handler) scanQueues(r *request, queues map[*groupedQueue]queueVersion) {
	if len(queues) == 0 {
		return
	}
	group := safe.Group{Logger: h.logger}
	readers := make(chan struct{}, maxConcurrentScans)
	began := time.Now()
	o, closeConnections := inside.Of(h.Operator).ReusingConnections(r.Context(), h.Operator)
	defer closeConnections()
	for g, version := range queues {
		group.Go("grouping the messages", func() {
			readers <- struct{}{}
			defer func() { <-readers }()
			if time.Since(began) > groupingTimeout {
				return
			}
			var fresh cachedGroups
			if fresh, g.Queue.Err = h.scanAndGroup(r.Context(), o, g.Queue, version); g.Queue.Err == nil {
				g.setGroups(fresh)
			}
		}, func(err error) { g.Queue.Err = err })
	}
	r.runWithProgress("Grouping the failed and parked messages.", group.Wait)
}

// fillFromCache sets the groups of the queues whose cache entry can be used. It returns the queues
// that must be scanned.
func (c *groupCache) fillFromCache(all []groupedQueue, stats map[string]ops.Backlog) map[*groupedQueue]queueVersion {
	toRead := map[*groupedQueue]queueVersion{}
	var chosen, reread int
	budget := maxRescanMessages
	for i := range all {
		g := &all[i]
		if g.TooLarge || !g.Queue.readable() {
			continue
		}
		if chosen >= maxGroupedQueues && g.Queue.ParkingLadder == nil {
			continue
		}
		chosen++
		version := queueVersion{g.Queue.length(), stats[g.Queue.Name].Published}
		if last := c.get(g.Queue.Name); last.isValidFor(version) {
			tooCostly := reread == maxRescanQueues || version.length > budget || last.BytesRead > maxRescanBytes
			if tooCostly || g.Queue.Unacked > 0 {
				g.setGroups(last)
				continue
			}
			reread++
			budget -= version.length
		}
		toRead[g] = version
	}
	return toRead
}

// addBindingHints adds a hint to each of the largest groups of parked messages. The hint says
// whether a queue is now bound to the group's destination.
func (g groupedQueue) addBindingHints(report *ops.Report) {
	if g.Queue.Sibling {
		return
	}
	for _, group := range g.Largest(maxVisibleGroups).Groups {
		group.Hint = overview.BindingHint(group.Label, report)
	}
}

// setGroups copies cached groups into g. Requests cannot share a group, because its buttons depend
// on the user's permissions.
func (g *groupedQueue) setGroups(r cachedGroups) {
	g.TooLarge = r.TooLarge
	g.ScannedAt = r.scannedAt
	if !r.TooLarge {
		unscanned := max(0, g.Queue.length()-r.Length)
		g.Queue.Ready = r.Length
		g.Queue.Unacked = min(g.Queue.Unacked, unscanned)
		g.groupSummary = newGroupSummary(r.Groups, r.Length, ops.Scan{}, g.Queue, selection{Queue: g.Queue.Name})
	}
}

// scanAndGroup scans a queue and caches its groups. If another request scans the queue while
// scanAndGroup waits for the lock, scanAndGroup returns that request's result.
func (h *handler) scanAndGroup(ctx context.Context, o *ops.Operator, q queue, version queueVersion) (cachedGroups, error) {
	asked := time.Now()
	unlock, err := h.lockMessages(ctx, q.Name, 5*shortLockTimeout)
	if err != nil {
		return cachedGroups{}, err
	}
	defer unlock()
	if last := h.groupCache.get(q.Name); last.scannedAt.After(asked) {
		return last, nil
	}
	if q.ParkingLadder != nil {
		o = o.For(q.ParkingLadder)
	}
	scan, err := overview.ScanGroups(ctx, o, q.Name)
	if err != nil {
		return cachedGroups{}, err
	}
	version.length = scan.Length
	fresh := cachedGroups{GroupScan: scan, scannedAt: time.Now(), version: version}
	h.groupCache.set(q.Name, fresh)
	return fresh, nil
}
