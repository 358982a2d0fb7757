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
	usedAt    time.Time
}

// maxUnusedTime is how long the cache keeps groups that no page has asked for.
const maxUnusedTime = time.Hour

// A queueVersion detects that a queue's contents have changed. The length alone is not enough: if
// replayed messages fail again, the length is the same, but the publish count has grown.
type queueVersion struct {
	length    int
	published int64 // total of messages published to the queue, or 0 if unknown
}

// differsFrom reports whether the queue is known to have changed between two versions.
func (v queueVersion) differsFrom(other queueVersion) bool {
	knowsPublished := v.published > 0 && other.published > 0
	return v.length != other.length || (knowsPublished && v.published != other.published)
}

func (c *groupCache) get(queue string) cachedGroups {
	c.mu.Lock()
	defer c.mu.Unlock()
	groups := c.byQueue[queue]
	if groups.isUnused() {
		return cachedGroups{}
	}
	groups.usedAt = time.Now()
	c.byQueue[queue] = groups
	return groups
}

func (c *groupCache) has(queue string) bool { return !c.get(queue).scannedAt.IsZero() }

func (c *groupCache) set(queue string, r cachedGroups) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byQueue == nil {
		c.byQueue = map[string]cachedGroups{}
	}
	maps.DeleteFunc(c.byQueue, func(_ string, old cachedGroups) bool { return old.isUnused() })
	r.usedAt = time.Now()
	c.byQueue[queue] = r
}

// invalidate makes the next load scan the queue. Open pages keep the groups until then.
func (c *groupCache) invalidate(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if groups, found := c.byQueue[queue]; found {
		groups.version = queueVersion{length: -1}
		c.byQueue[queue] = groups
	}
}

func (c *groupCache) forget(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byQueue, queue)
}

// forgetEmpty drops the groups of an empty queue, so that they don't return with its next message.
// A renewal first waits a while, because a queue can look empty while somebody reads it.
func (c *groupCache) forgetEmpty(queue string, isRenewal bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !isRenewal || time.Since(c.byQueue[queue].usedAt) > 30*time.Second {
		delete(c.byQueue, queue)
	}
}

func (r cachedGroups) isUnused() bool { return time.Since(r.usedAt) > maxUnusedTime }

// isValidFor reports whether the groups can be reused for a queue with the given version. The
// groups expire sooner if the publish count is unknown, because a change can then go unnoticed.
func (r cachedGroups) isValidFor(version queueVersion) bool {
	if version.published == 0 {
		return r.version == version && time.Since(r.scannedAt) < maxCacheAge
	}
	return r.version == version && time.Since(r.scannedAt) < time.Hour
}
