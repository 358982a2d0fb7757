package ladderui

import (
	"cmp"
	"context"
	"errors"
	"html/template"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// This file groups whole failed and parking queues. A sample would not do: RabbitMQ changes the order
// of messages that were read, so each load would show other groups.

const (
	// A queue is grouped up to this size.
	maxGroupedMessages = 10_000
	maxGroupedBytes    = 256 << 20
	maxGroupedQueues   = 50               // the fullest
	groupingTimeout    = 10 * time.Second // after which a request begins to read no more queues
	maxConcurrentScans = 4                // each has a connection
	// Up to this many messages and queues are read at each load, although they seem unchanged.
	maxRescanMessages, maxRescanQueues = 1000, 8
	maxRescanBytes                     = 4 << 20 // of each
)

var errOtherReader = errors.New("another reader has messages of this queue, for example for a slow replay: try again when it has finished")

// A groupedQueue queue has the groups of all its messages, or none.
type groupedQueue struct {
	Queue queue
	groupSummary
	TooLarge bool
}

// Link returns the address of the queue's messages.
func (g groupedQueue) Link() template.URL { return pageURL("messages", "queue", g.Queue.Name) }

// Ungrouped reports whether the queue may have messages, but no groups.
func (g groupedQueue) Ungrouped() bool {
	return len(g.Groups) == 0 && (g.Queue.length() != 0 || g.Queue.Err != nil)
}

// A groupCache remembers the groups of queues, so that a load reads only the queues that have changed.
type groupCache struct {
	mu      sync.Mutex
	byQueue map[string]cachedGroups
}

// A cachedGroups is a queue's groups at one time.
type cachedGroups struct {
	groupSummary
	tooLarge  bool
	bytes     int
	scannedAt time.Time
	version   queueVersion
}

// A queueVersion changes with the messages of a queue. A replay whose messages fail again restores the
// length, but not the number of published messages.
type queueVersion struct {
	length    int
	published int64 // 0 if the broker does not tell
}

func (c *groupCache) get(queue string) cachedGroups {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byQueue[queue]
}

func (c *groupCache) set(queue string, r cachedGroups) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byQueue == nil {
		c.byQueue = map[string]cachedGroups{}
	}
	maps.DeleteFunc(c.byQueue, func(_ string, old cachedGroups) bool { return time.Since(old.scannedAt) > time.Hour })
	c.byQueue[queue] = r
}

// invalidate makes the next load read a queue.
func (c *groupCache) invalidate(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byQueue, queue)
}

// isValidFor reports whether a reading still describes a queue.
func (r cachedGroups) isValidFor(state queueVersion) bool {
	if state.published == 0 {
		return r.version == state && time.Since(r.scannedAt) < maxCacheAge
	}
	return r.version == state && time.Since(r.scannedAt) < time.Hour
}

// groupQueues returns the queues that may have messages, the fullest first.
func (h *handler) groupQueues(r *request, queues []queue, stats map[string]ops.Backlog) (all []groupedQueue) {
	for _, q := range queues {
		if q.length() != 0 || q.Err != nil {
			all = append(all, groupedQueue{Queue: q, TooLarge: q.length() > maxGroupedMessages})
		}
	}
	slices.SortStableFunc(all, func(a, b groupedQueue) int { return cmp.Compare(b.Queue.length(), a.Queue.length()) })
	var wg sync.WaitGroup
	readers, began := make(chan struct{}, maxConcurrentScans), time.Now()
	for g, state := range h.groupCache.fillFromCache(all, stats) {
		wg.Go(func() {
			readers <- struct{}{}
			defer func() { <-readers }()
			defer h.glances.invalidate() // a glance meanwhile has missed new messages
			if time.Since(began) > groupingTimeout {
				return
			}
			var fresh cachedGroups
			if fresh, g.Queue.Err = h.scanAndGroup(r.Context(), g.Queue, state); g.Queue.Err == nil {
				g.setGroups(fresh)
			}
		})
	}
	r.runWithProgress("Grouping the failed and parked messages.", wg.Wait)
	return all
}

// fillFromCache fills in the groups that the census has, and returns the queues that must be read.
func (c *groupCache) fillFromCache(all []groupedQueue, stats map[string]ops.Backlog) map[*groupedQueue]queueVersion {
	toRead := map[*groupedQueue]queueVersion{}
	chosen, reread, budget := 0, 0, maxRescanMessages
	for i := range all {
		g := &all[i]
		if g.TooLarge || !g.Queue.readable() || chosen >= maxGroupedQueues && g.Queue.ParkingLadder == nil {
			continue
		}
		chosen++
		state := queueVersion{g.Queue.length(), stats[g.Queue.Name].Published}
		if last := c.get(g.Queue.Name); last.isValidFor(state) {
			if reread == maxRescanQueues || state.length > budget || last.bytes > maxRescanBytes || g.Queue.Unacked > 0 {
				g.setGroups(last)
				continue
			}
			reread, budget = reread+1, budget-state.length
		}
		toRead[g] = state
	}
	return toRead
}

// addBindingHints says for each destination of parked messages whether it has a queue by now.
func (g groupedQueue) addBindingHints(report *ops.Report) {
	if g.Queue.Sibling || report.Destinations == nil {
		return
	}
	for _, group := range g.Largest(maxVisibleGroups).Groups {
		switch suggestion, bound := suggestDestination(group.Label, report); {
		case bound:
			group.Hint = "A queue is bound to it now."
		case suggestion != "":
			group.Hint = "No queue is bound to it. Did you mean " + suggestion + "?"
		default:
			group.Hint = "No queue is bound to it."
		}
	}
}

// setGroups copies the groups of a reading, because their buttons depend on the user.
func (g *groupedQueue) setGroups(r cachedGroups) {
	g.groupSummary, g.TooLarge, g.Groups = r.groupSummary, r.tooLarge, nil
	if !r.tooLarge {
		g.Queue.Ready, g.Queue.Unacked = r.Messages, min(g.Queue.Unacked, max(0, g.Queue.length()-r.Messages))
	}
	for _, shared := range r.Groups {
		own := *shared
		own.Queue = g.Queue
		g.Groups = append(g.Groups, &own)
	}
}

// scanAndGroup groups a queue, unless another request has just done so.
func (h *handler) scanAndGroup(ctx context.Context, q queue, state queueVersion) (cachedGroups, error) {
	asked := time.Now()
	end, err := h.queueLocks.lock(ctx, q.Name, 5*shortLockTimeout)
	if err != nil {
		return cachedGroups{}, err
	}
	defer end()
	if last := h.groupCache.get(q.Name); last.scannedAt.After(asked) {
		return last, nil
	}
	all, s, read, size := groupSet{}, selection{Queue: q.Name}, 0, 0
	scan, err := q.scan(ctx, h.Operator, s, func(m message, _ bool) bool {
		all.add(m)
		read, size = read+1, size+m.Size
		return read < maxGroupedMessages && size <= maxGroupedBytes
	})
	switch {
	case err != nil:
		return cachedGroups{}, err
	case scan.Shared:
		return cachedGroups{}, errOtherReader
	}
	state.length = scan.Read + scan.Unread
	fresh := cachedGroups{tooLarge: scan.Unread > 0 || size > maxGroupedBytes, scannedAt: time.Now(), version: state, bytes: size}
	if !fresh.tooLarge {
		fresh.groupSummary = all.summarize(maxGroups, scan.Read, scan, q, s)
	}
	h.groupCache.set(q.Name, fresh)
	return fresh, nil
}
