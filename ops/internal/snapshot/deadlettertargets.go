package snapshot

import (
	"context"
	"errors"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// DeadLetterTargets describes the queues that consumers' queues dead-letter into by name, through
// the default exchange.
type DeadLetterTargets struct {
	Missing map[string]string // maps a consumer's queue to its target, if the target does not exist
}

// readDeadLetterTargets fills s.DeadLetterTargets. The policies, the failed queues and the
// consumers' queues must have been read before.
func readDeadLetterTargets(ctx context.Context, client *broker.Client, s *Snapshot) error {
	sources := map[string][]string{} // by target
	for _, listed := range s.Consumers.Queues {
		q := s.Queue[listed.Name]
		target, named := s.Setting(q, "dead-letter-routing-key").(string)
		if _, exists := s.Queue[target]; named && target != "" && !exists && s.Setting(q, "dead-letter-exchange") == "" {
			sources[target] = append(sources[target], q.Name)
		}
	}
	var calls []func() error
	missing := make(chan string, len(sources))
	for target := range sources {
		calls = append(calls, func() error {
			_, err := client.Management.Queue(ctx, client.VHost, target)
			if errors.Is(err, management.ErrNotFound) {
				missing <- target
				return nil
			}
			return err
		})
	}
	err := broker.Concurrently(calls)
	close(missing)
	s.DeadLetterTargets.Missing = map[string]string{}
	for target := range missing {
		for _, queue := range sources[target] {
			s.DeadLetterTargets.Missing[queue] = target
		}
	}
	return err
}
