package ladderui

import (
	"time"

	"github.com/rabbitladder/ladder/internal/optional"
)

// A renewal scans no queue. This file keeps the groups of the last scan, and says which are stale.

// keepGroups sets the groups of the last scan, if there was one, although the queue may have
// changed since.
func (g *groupedQueue) keepGroups(last cachedGroups, now queueVersion) {
	current := g.Queue
	g.setGroups(last)
	if last.scannedAt.IsZero() || last.version.differsFrom(now) {
		g.Queue = current
		g.NeedsScan = true
	}
}

// staleGroups names the queues that a load would have to scan.
type staleGroups struct {
	Changed     []string  // the queues that have changed since their last scan
	FirstScanAt time.Time // the earliest of those scans
	Unread      []string  // the queues that were never scanned
}

func (s staleGroups) Count() int { return len(s.Changed) + len(s.Unread) }

func findStaleGroups(queues ...groupedQueue) (stale staleGroups) {
	for _, g := range queues {
		switch {
		case !g.NeedsScan:
		case g.ScannedAt.IsZero():
			stale.Unread = append(stale.Unread, g.Queue.Name)
		default:
			stale.Changed = append(stale.Changed, g.Queue.Name)
			if stale.FirstScanAt.IsZero() || g.ScannedAt.Before(stale.FirstScanAt) {
				stale.FirstScanAt = g.ScannedAt
			}
		}
	}
	return stale
}

func (g groupedQueue) Stale() staleGroups { return findStaleGroups(g) }

// groupingTime returns reasonsSection.ReadAt, by which redraw.js tells whether another replica knows
// more. The time must not fall when queues become empty or fill, so the overview uses the time of
// its last complete load instead of the times of the scans.
func (h *handler) groupingTime(r *request, onlyQueue string, failed []groupedQueue) *time.Time {
	isCompleteLoad := !r.isRenewal && r.Context().Err() == nil
	if onlyQueue == "" && isCompleteLoad {
		h.overviewLoadedAt.Store(new(time.Now()))
	}
	switch {
	case len(failed) == 0:
		return nil
	case onlyQueue != "":
		return new(failed[0].ScannedAt)
	}
	return new(optional.OrZero(h.overviewLoadedAt.Load()))
}
