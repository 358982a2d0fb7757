package session

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// An ExpiringSet is a set of names, each of which expires after its own time.
type ExpiringSet struct {
	mu        sync.Mutex
	expiresAt map[string]time.Time
}

// Add adds names that expire after ttl.
func (s *ExpiringSet) Add(ttl time.Duration, names ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if s.expiresAt == nil {
		s.expiresAt = make(map[string]time.Time)
	}
	maps.DeleteFunc(s.expiresAt, func(_ string, until time.Time) bool { return now.After(until) })
	for _, name := range names {
		s.expiresAt[name] = now.Add(ttl)
	}
}

// Has reports whether any of the names is in the set and has not expired.
func (s *ExpiringSet) Has(names ...string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(names, func(name string) bool { return time.Now().Before(s.expiresAt[name]) })
}
