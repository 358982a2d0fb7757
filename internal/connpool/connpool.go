// Package connpool shares connections. Each is opened for its first user and closed after its last.
package connpool

import (
	"context"
	"sync"
)

// Shared is a reference-counted value, such as a connection.
type Shared[T interface{ Close(context.Context) error }] struct {
	mu    sync.Mutex
	users int
	value T
}

// Join adds a user and returns the value. For the first user, it calls open() to create the value.
func (s *Shared[T]) Join(open func() T) T {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users == 0 {
		s.value = open()
	}
	s.users++
	return s.value
}

func (s *Shared[T]) hasOneUser() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.users == 1
}

// Leave removes a user, and closes the value if that user was the last.
func (s *Shared[T]) Leave(ctx context.Context) error {
	s.mu.Lock()
	s.users--
	last := s.users == 0
	value := s.value
	s.mu.Unlock()
	if !last {
		return nil
	}
	return value.Close(ctx)
}
