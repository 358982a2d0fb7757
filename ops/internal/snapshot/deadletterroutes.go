package snapshot

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// DeadLetterRoutes describes the bound queues that dead-letter messages without changing their
// routing keys, and the dead-letter exchanges of these queues.
type DeadLetterRoutes struct {
	Queues    map[string]DeadLetteringQueue // by name
	Exchanges map[string]DeadLetterExchange // by name
}

// A DeadLetteringQueue has a dead-letter exchange, but no dead-letter routing key.
type DeadLetteringQueue struct {
	Exchange string
	Bindings []management.Binding // the bindings that lead to the queue
}

// A DeadLetterExchange is an exchange with its outgoing bindings. A missing exchange has Type "".
type DeadLetterExchange struct {
	management.Exchange
	Bindings []management.Binding
}

// readDeadLetterRoutes fills s.DeadLetterRoutes for the queues that are bound to the ladder. The
// policies must have been read before.
func readDeadLetterRoutes(ctx context.Context, client *broker.Client, s *Snapshot) error {
	routes := DeadLetterRoutes{Queues: map[string]DeadLetteringQueue{}, Exchanges: map[string]DeadLetterExchange{}}
	var mu sync.Mutex
	var calls []func() error
	for _, w := range s.DeliveryBindings(client.Ladder) {
		q, exists := s.Queue[w.Destination]
		name, deadLetters := s.Setting(q, "dead-letter-exchange").(string)
		_, seen := routes.Queues[q.Name]
		if !exists || w.DestinationType != "queue" || seen {
			continue
		}
		deadLettersWithSameKey := deadLetters && s.Setting(q, "dead-letter-routing-key") == nil
		if !deadLettersWithSameKey {
			continue
		}
		routes.Queues[q.Name] = DeadLetteringQueue{Exchange: name}
		if _, seen := routes.Exchanges[name]; seen || name == "" {
			continue
		}
		routes.Exchanges[name] = DeadLetterExchange{}
		calls = append(calls, func() error {
			e, bindings, err := fetchExchange(ctx, client, name)
			mu.Lock()
			defer mu.Unlock()
			routes.Exchanges[name] = DeadLetterExchange{e, bindings}
			return err
		})
	}
	if err := client.Concurrently(calls); err != nil {
		return err
	}
	sources, err := fetchBindingsTo(ctx, client, slices.Collect(maps.Keys(routes.Queues)))
	if err != nil {
		return err
	}
	for name, q := range routes.Queues {
		routes.Queues[name] = DeadLetteringQueue{q.Exchange, sources[name]}
	}
	s.DeadLetterRoutes = routes
	return nil
}

// DeadLetterTargets describes dead-lettering through the default exchange. A consumer's queue then
// has a dead-letter routing key that names another queue, the "target".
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
		if !named || target == "" {
			continue
		}
		if _, exists := s.Queue[target]; !exists && s.Setting(q, "dead-letter-exchange") == "" {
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
	err := client.Concurrently(calls)
	close(missing)
	s.DeadLetterTargets.Missing = map[string]string{}
	for target := range missing {
		for _, queue := range sources[target] {
			s.DeadLetterTargets.Missing[queue] = target
		}
	}
	return err
}
