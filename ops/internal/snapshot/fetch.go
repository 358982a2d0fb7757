package snapshot

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file fetches many queues or bindings from the management API. A listing saves round trips,
// but makes the broker go through the whole virtual host, so a few objects are fetched singly.

const (
	// minListed is the number of objects from which a listing is used.
	minListed = 16
	// maxPatterns limits the listings for one set of names, because the broker sorts all its queues
	// for each. Beyond it, one listing of all queues is cheaper.
	maxPatterns = 2 * broker.MaxConcurrency
	// bindingsTimeout ends a listing of bindings if a few queues turn out to have very many.
	bindingsTimeout = 3 * time.Second
)

// readQueues reads the queues that exist into s.Queue. It may fill only the fields of a listing.
func readQueues(ctx context.Context, client *broker.Client, s *Snapshot, names []string) error {
	if len(names) >= minListed {
		listed, err := listNamedQueues(ctx, client, s, names)
		if err != nil && !errors.As(err, new(*management.StatusError)) {
			return err
		}
		var found []string
		for _, q := range listed {
			s.Queue[q.Name] = q
			found = append(found, q.Name)
		}
		// A listing can fail while queues are being declared, and can omit a queue whose node is down.
		names = broker.MissingFrom(found, names)
	}
	return client.Concurrently(ReadQueueFuncs(ctx, client, s, new(sync.Mutex), names))
}

// listNamedQueues lists the queues that have one of these names.
func listNamedQueues(ctx context.Context, client *broker.Client, s *Snapshot, names []string) ([]management.Queue, error) {
	names = slices.Sorted(slices.Values(names))
	patterns := broker.ExactPatterns(names)
	if len(patterns) > maxPatterns {
		patterns = []string{anyQueueName.String()}
	}
	listed := make([][]management.Queue, len(patterns))
	calls := make([]func() error, len(patterns))
	for i, pattern := range patterns {
		calls[i] = func() (err error) {
			listed[i], err = listQueues(ctx, client, s, pattern)
			return err
		}
	}
	err := client.Concurrently(calls)
	return slices.DeleteFunc(slices.Concat(listed...), func(q management.Queue) bool {
		_, isWanted := slices.BinarySearch(names, q.Name)
		return !isWanted
	}), err
}

// ReadQueueFuncs returns one function per name. Each reads its queue, if it exists, into s.Queue.
func ReadQueueFuncs(ctx context.Context, client *broker.Client, s *Snapshot, mu *sync.Mutex, names []string) []func() error {
	calls := make([]func() error, len(names))
	for i, name := range names {
		calls[i] = func() error {
			found, err := client.Management.Queue(ctx, client.VHost, name)
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			s.Queue[name] = s.withTotals(found)
			return nil
		}
	}
	return calls
}

// readBindings reads the outgoing bindings of exchanges into s.Bindings.
func readBindings(ctx context.Context, client *broker.Client, s *Snapshot, exchanges []string) error {
	found, err := fetchBindingsFrom(ctx, client, exchanges)
	for _, name := range exchanges {
		s.Bindings[name] = found[name]
	}
	return err
}

// fetchBindingsFrom returns the outgoing bindings of exchanges, by exchange.
func fetchBindingsFrom(ctx context.Context, client *broker.Client, exchanges []string) (map[string][]management.Binding, error) {
	sourceOf := func(b management.Binding) string { return b.Source }
	return fetchBindings(ctx, client, exchanges, client.Management.BindingsFrom, sourceOf)
}

// fetchBindingsTo returns the bindings that lead to the queues, by queue.
func fetchBindingsTo(ctx context.Context, client *broker.Client, queues []string) (map[string][]management.Binding, error) {
	queueOf := func(b management.Binding) string {
		if b.DestinationType != "queue" {
			return ""
		}
		return b.Destination
	}
	return fetchBindings(ctx, client, queues, client.Management.BindingsTo, queueOf)
}

// fetchBindings returns the bindings of objects, by name. A missing object has none. fetchOne asks
// for the bindings of one object, and objectOf names the object that a listed binding belongs to.
func fetchBindings(
	ctx context.Context, client *broker.Client, names []string,
	fetchOne func(ctx context.Context, vhost, name string) ([]management.Binding, error), objectOf func(management.Binding) string,
) (map[string][]management.Binding, error) {
	found := map[string][]management.Binding{}
	if len(names) >= minListed && client.Management.MayListBindings() {
		limited, cancel := context.WithTimeout(ctx, min(bindingsTimeout, stepTimeout(ctx, client)))
		defer cancel()
		if all, err := client.Management.Bindings(limited, client.VHost); err == nil {
			for _, b := range all {
				found[objectOf(b)] = append(found[objectOf(b)], b)
			}
			return found, nil
		}
	}
	var mu sync.Mutex
	calls := make([]func() error, len(names))
	for i, name := range names {
		calls[i] = func() error {
			bindings, err := fetchOne(ctx, client.VHost, name)
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			found[name] = bindings
			return err
		}
	}
	return found, client.Concurrently(calls)
}
