package session

import (
	"slices"
	"sync"
)

// KnownBindings are the bindings of one ladder that the program has made, on any session. While
// writes hang, messages rely on them; see lazybind.go. A caller that finds an object missing must
// therefore remove the bindings that are in doubt.
type KnownBindings struct {
	mu      sync.Mutex
	indexes map[int]bool    // the ladder's own bindings, by their index in its topology
	queues  map[string]bool // the queues that are bound for their retries
}

// KnownLadders has the KnownBindings of each ladder. The zero value is ready to use.
type KnownLadders struct {
	mu     sync.Mutex
	byName map[string]*KnownBindings
}

// KnownBindings returns the known bindings of the named ladder, which outlast the session.
func (s *Session) KnownBindings(ladder string) *KnownBindings {
	l := s.config.KnownLadders
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byName == nil {
		l.byName = map[string]*KnownBindings{}
	}
	if l.byName[ladder] == nil {
		l.byName[ladder] = &KnownBindings{indexes: map[int]bool{}, queues: map[string]bool{}}
	}
	return l.byName[ladder]
}

// Add records one of the ladder's own bindings.
func (k *KnownBindings) Add(index int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.indexes[index] = true
}

// HasAll reports whether all these bindings of the ladder are known.
func (k *KnownBindings) HasAll(indexes ...int) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !slices.ContainsFunc(indexes, func(i int) bool { return !k.indexes[i] })
}

// AddQueue records the binding for a queue's retries.
func (k *KnownBindings) AddQueue(queue string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.queues[queue] = true
}

// HasQueue reports whether the binding for a queue's retries is known.
func (k *KnownBindings) HasQueue(queue string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.queues[queue]
}

// RemoveQueue forgets the binding for a queue's retries.
func (k *KnownBindings) RemoveQueue(queue string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.queues, queue)
}

// Clear forgets all bindings, including those of queues.
func (k *KnownBindings) Clear() {
	k.mu.Lock()
	defer k.mu.Unlock()
	clear(k.indexes)
	clear(k.queues)
}
