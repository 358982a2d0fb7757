package snapshot

import (
	"context"
	"regexp"
	"slices"
	"sync"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// readConnectedExchanges reads the users' exchanges that get delayed messages, and the objects in
// front of and behind them. The policies must have been read before.
func readConnectedExchanges(ctx context.Context, client *broker.Client, s *Snapshot) error {
	if !broker.HasEntries(client.Ladder) {
		return nil
	}
	var prefixes []string
	for _, prefix := range broker.ExchangesBefore(client.Ladder, "") {
		prefixes = append(prefixes, regexp.QuoteMeta(prefix))
	}
	pattern := regexp.MustCompile(broker.AnyPrefix(prefixes...))
	ours, err := client.Management.Names(ctx, "exchanges", client.VHost, pattern)
	if err != nil {
		return err
	}
	for _, name := range ours { // this also finds an exchange whose entry queue is missing
		s.Entries.addExchange(pattern.ReplaceAllString(name, ""))
	}
	if err := readExchanges(ctx, client, s, ours); err != nil {
		return err
	}
	return readSubscribers(ctx, client, s, s.Entries.Exchanges)
}

func (e *Entries) addExchange(name string) {
	if i, found := slices.BinarySearch(e.Exchanges, name); !found && name != "" {
		e.Exchanges = slices.Insert(e.Exchanges, i, name)
	}
}

// readSubscribers reads users' exchanges, their sinks, and all objects that they route to. It lists
// the queues, because an exchange can have thousands.
func readSubscribers(ctx context.Context, client *broker.Client, s *Snapshot, exchanges []string) error {
	if len(exchanges) == 0 {
		return nil
	}
	var read, queues []string
	for reached := exchanges; len(reached) > len(read); reached, queues = s.Reachable(exchanges...) {
		if err := readExchanges(ctx, client, s, broker.MissingFrom(read, reached)); err != nil {
			return err
		}
		read = reached
	}
	for _, exchange := range exchanges {
		queues = append(queues, entry.OfExchange(client.Ladder.String(), exchange).Sink())
	}
	listed, err := listQueues(ctx, client, s, QueuePattern(client, queues))
	for _, q := range listed {
		if _, seen := s.Queue[q.Name]; !seen && slices.Contains(queues, q.Name) {
			s.Queue[q.Name] = q
		}
	}
	return err
}

// readExchanges reads exchanges with their outgoing bindings. It skips missing exchanges.
func readExchanges(ctx context.Context, client *broker.Client, s *Snapshot, names []string) error {
	var mu sync.Mutex
	var calls []func() error
	for _, name := range names {
		calls = append(calls, func() error {
			found, onward, err := fetchExchange(ctx, client, name)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && found.Name != "" {
				s.Exchange[name] = found
				s.Bindings[name] = onward
			}
			return err
		})
	}
	return client.Concurrently(calls)
}

// Reachable returns the given exchanges, and all exchanges and queues that they can route to by
// bindings or alternate exchanges. The queues, called "subscribers", are sorted.
func (s *Snapshot) Reachable(from ...string) (exchanges, queues []string) {
	exchanges = slices.Clone(from)
	visit := func(name string) {
		if name != "" && !slices.Contains(exchanges, name) {
			exchanges = append(exchanges, name)
		}
	}
	for i := 0; i < len(exchanges); i++ { //nolint:intrange // visit appends to the slice
		e, exists := s.Exchange[exchanges[i]]
		if !exists {
			continue
		}
		for _, b := range s.Bindings[e.Name] {
			if b.DestinationType == "queue" {
				queues = append(queues, b.Destination)
			} else {
				visit(b.Destination)
			}
		}
		alternate, _ := e.Arguments[topic.AlternateExchange].(string)
		if p := s.ExchangePolicy(e.Name); p != nil && alternate == "" {
			alternate, _ = p.Definition[topic.AlternateExchange].(string)
		}
		visit(alternate)
	}
	slices.Sort(queues)
	return exchanges, slices.Compact(queues)
}

// targetsOf returns the queues that an entry queue delivers to. A missing queue is the zero Queue.
func (s *Snapshot) targetsOf(names entry.Names) (targets []management.Queue) {
	if names.Exchange() == "" {
		return []management.Queue{s.Queue[s.BoundTarget(names)]}
	}
	_, queues := s.Reachable(names.Exchange())
	for _, name := range append(queues, names.Sink()) {
		targets = append(targets, s.Queue[name])
	}
	return targets
}

// RefusingTargets returns the queues behind an entry queue that are full or down, as texts such as
// "orders (full)".
func (s *Snapshot) RefusingTargets(names entry.Names) (refusing []string) {
	for _, q := range s.targetsOf(names) {
		if why := s.RefusalReason(q); why != "" {
			refusing = append(refusing, q.Name+" ("+why+")")
		}
	}
	return refusing
}
