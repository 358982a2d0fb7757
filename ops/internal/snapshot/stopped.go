package snapshot

import (
	"context"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// readStoppedDepths counts the stopped messages of the ladder and its siblings. It asks only for
// queues that the management API has listed, because the broker logs an error for a missing queue.
func readStoppedDepths(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) error {
	names := []string{client.Ladder.StoppedQueue()}
	for _, sibling := range s.Ladders.Siblings {
		names = append(names, sibling.Ladder.StoppedQueue())
	}
	err := refreshDepths(ctx, client, sess, s, slices.DeleteFunc(names, func(name string) bool { return !s.isListed(name) }))
	// A removed sibling is of no interest unless it has left messages behind.
	s.Ladders.Siblings = slices.DeleteFunc(s.Ladders.Siblings, func(sibling Sibling) bool {
		return sibling.Orphan && s.HeldMessages(sibling.Ladder)+optional.OrZero(s.Stopped(sibling.Ladder)) == 0
	})
	return err
}

// Stopped returns the number of stopped messages of the ladder or a sibling, or nil if unknown.
func (s *Snapshot) Stopped(l *ladder.Ladder) *int64 {
	name := l.StoppedQueue()
	if ready, ok := s.Depths.Ready[name]; ok {
		return new(ready + s.BeingRead(name))
	}
	for _, q := range s.Ladders.listed {
		if q.Name == name {
			return q.Messages
		}
	}
	if name == "" || s.Ladders.hasListing {
		return new(int64)
	}
	return nil
}
