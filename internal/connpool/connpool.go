// Package connpool shares connections. Each is opened for its first user and closed after its last.
package connpool

import (
	"context"
	"sync"
)

// Shared is a reference-counted value, such as a connection.
type Shared[T interface{ Close(context.Context) error }] struct {
	mu    sync.Mutex // guards users and value
	users int
	value T
}

// Join returns the value, and opens it for the first user.
func (s *Shared[T]) Join(open func() T) T {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users == 0 {
		s.value = open()
	}
	s.users++
	return s.value
}

// Leave closes the value after the last user.
func (s *Shared[T]) Leave(ctx context.Context) error {
	s.mu.Lock()
	s.users--
	last, value := s.users == 0, s.value
	s.mu.Unlock()
	if !last {
		return nil
	}
	return value.Close(ctx)
}
