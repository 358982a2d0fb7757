package ladderui

import (
	"maps"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
)

// A groupCache stores each queue's groups, so that a page load need not scan unchanged queues.
type groupCache struct {
	mu      sync.Mutex
	byQueue map[string]cachedGroups
}

// cachedGroups is the result of one scan of a queue.
type cachedGroups struct {
	overview.GroupScan
	scannedAt time.Time
	version   queueVersion
}

// A queueVersion detects that a queue's contents have changed. The length alone is not enough: if
// replayed messages fail again, the length is the same, but the publish count has grown.
type queueVersion struct {
	length    int
	published int64 // total of messages published to the queue, or 0 if unknown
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

func (c *groupCache) invalidate(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byQueue, queue)
}

// isValidFor reports whether the groups can be reused for a queue with the given version. The
// groups expire sooner if the publish count is unknown, because a change can then go unnoticed.
func (r cachedGroups) isValidFor(version queueVersion) bool {
	if version.published == 0 {
		return r.version == version && time.Since(r.scannedAt) < maxCacheAge
	}
	return r.version == version && time.Since(r.scannedAt) < time.Hour
}
