package session

import (
	"context"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/version"
)

// With Mnesia, the default metadata store before RabbitMQ 4.2, one silent node makes writes hang on
// all nodes for a minute, while queues work. This file lets messages rely on earlier bindings then.

// KnownBindings returns the named set of bindings that the program has made, which outlasts the
// session. Whoever finds one of the bound objects missing must clear the set.
func (s *Session) KnownBindings(name string) *sync.Map {
	stored, _ := s.config.KnownBindings.LoadOrStore(name, new(sync.Map))
	known, _ := stored.(*sync.Map)
	return known
}

// ProbeWrites repeats a binding, if it is known. If writes hang, the result is a channel that is
// closed when they resume. Otherwise it is nil, and the caller must bind as usual.
func (s *Session) ProbeWrites(ctx context.Context, binding Request, known bool) (resumed <-chan struct{}) {
	const probeTimeout = 5 * time.Second // for one binding, because a busy broker is slow with many
	if !known || !version.Before(s.Version(), 4, 2, 0) {
		return nil
	}
	if resumed = s.writesHang(); resumed != nil {
		return resumed
	}
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		_ = s.PipelineBestEffort(ctx, binding) // the caller binds again, and then gets the error
	}()
	select {
	case <-answered:
	case <-time.After(probeTimeout):
		if alarm, _ := s.Blocked(); alarm == nil && s.writesHang() == nil {
			s.lateProbe.Store(&answered)
			s.logger.Warn("ladder: the broker does not answer a binding, so messages rely on earlier bindings; a node may be down", s.LogAttributes()...)
		}
	}
	return s.writesHang()
}

// writesHang is like ProbeWrites, but only looks at the earlier probes.
func (s *Session) writesHang() (resumed <-chan struct{}) {
	if answered := s.lateProbe.Load(); answered != nil && !isClosed(*answered) {
		return *answered
	}
	return nil
}
