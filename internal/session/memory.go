package session

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// A ExpiringSet remembers names for a limited time.
type ExpiringSet struct {
	mu    sync.Mutex
	until map[string]time.Time
}

// Add remembers names for the given time.
func (m *ExpiringSet) Add(span time.Duration, names ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.until == nil {
		m.until = make(map[string]time.Time)
	}
	maps.DeleteFunc(m.until, func(_ string, until time.Time) bool { return now.After(until) })
	for _, name := range names {
		m.until[name] = now.Add(span)
	}
}

// Has reports whether the Memory still has one of the names.
func (m *ExpiringSet) Has(names ...string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(names, func(name string) bool { return time.Now().Before(m.until[name]) })
}
