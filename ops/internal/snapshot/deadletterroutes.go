package snapshot

import (
	"context"
	"errors"
	"sync"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// DeadLetterRoutes describes the consumers' queues that dead-letter a message with its own routing
// keys.
type DeadLetterRoutes struct {
	Queues    map[string]KeyedQueue         // by name
	Exchanges map[string]DeadLetterExchange // by name
}

// A KeyedQueue has a dead-letter exchange, but no dead-letter routing key.
type KeyedQueue struct {
	Exchange string
	Sources  []management.Binding // those that lead to the queue
}

// A DeadLetterExchange has no Type if it is missing.
type DeadLetterExchange struct {
	management.Exchange
	Bindings []management.Binding
}

// readDeadLetterRoutes reads the bindings around the queues that get retries. It needs the
// policies.
func readDeadLetterRoutes(ctx context.Context, client *broker.Client, s *Snapshot) error {
	routes := DeadLetterRoutes{Queues: map[string]KeyedQueue{}, Exchanges: map[string]DeadLetterExchange{}}
	var mu sync.Mutex
	var calls []func() error
	for _, w := range s.Ways(client.Ladder) {
		q, exists := s.Queue[w.Destination]
		name, deadLetters := s.Setting(q, "dead-letter-exchange").(string)
		_, seen := routes.Queues[q.Name]
		if !exists || seen || !deadLetters || s.Setting(q, "dead-letter-routing-key") != nil || !IsForRetries(client.Ladder, w.Key) {
			continue
		}
		routes.Queues[q.Name] = KeyedQueue{Exchange: name}
		calls = append(calls, func() error {
			sources, err := client.Management.BindingsTo(ctx, client.VHost, q.Name)
			mu.Lock()
			defer mu.Unlock()
			routes.Queues[q.Name] = KeyedQueue{name, sources}
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			return err
		})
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
	err := broker.Concurrently(calls)
	if err == nil {
		s.DeadLetterRoutes = routes
	}
	return err
}
