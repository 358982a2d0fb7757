package snapshot

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Consumers describes the users' queues.
type Consumers struct {
	Queues []management.Queue // bound to the ladder, or paused; nil without the management API
	// Unbound has the queues that are not bound, but still have an entry queue, by the names of their
	// failed queues. No check reads it, because a deployment that retires a queue must pass "verify".
	Unbound map[string]management.Queue
	Paused  map[entry.Names]Pause
	// HeldBack has the names of the queues whose consumers hold back. Only Operator.Inspect sets it.
	HeldBack []string
}

// readConsumerQueues reads the users' queues that are bound, were bound, or are paused. It makes at
// most two list requests, however many queues there are.
func readConsumerQueues(ctx context.Context, client *broker.Client, s *Snapshot) error {
	paused, err := listPauses(ctx, client, s)
	if err != nil {
		return err
	}
	bound := boundQueueNames(client, s)
	wanted := maps.Clone(bound)
	candidates := slices.Collect(maps.Keys(paused))
	candidates = slices.AppendSeq(candidates, maps.Keys(s.Entries.Queues))
	for _, names := range candidates {
		if wanted[names] == "" && names.Exchange() == "" {
			wanted[names] = names.Target()
		}
	}
	found, err := findQueues(ctx, client, s, wanted)
	if err != nil {
		return err
	}
	s.Consumers.Queues = []management.Queue{}
	s.Consumers.Unbound = map[string]management.Queue{}
	s.Consumers.Paused = paused
	for names, name := range wanted {
		q, exists := found[names]
		pause, isPaused := paused[names]
		if isPaused {
			pause.Queue = q
			paused[names] = pause
		}
		if !exists {
			q.Name = name
		}
		_, isBound := bound[names]
		if exists && !isBound {
			s.Consumers.Unbound[ladder.FailedQueue(q.Name)] = q
		}
		if (exists && isBound) || (isPaused && q.Name != "") {
			s.Consumers.Queues = append(s.Consumers.Queues, q)
		}
	}
	slices.SortFunc(s.Consumers.Queues, func(a, b management.Queue) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

// boundQueueNames returns the users' queues that the delivery exchange routes to, directly or
// through a buffer (an entry queue). A value is "" if only a hash of the queue's name is known.
func boundQueueNames(client *broker.Client, s *Snapshot) map[entry.Names]string {
	bound := map[entry.Names]string{}
	for _, b := range s.Bindings[client.Ladder.DeliveryExchange()] {
		names, isEntry := entryOfBinding(client.Ladder.String(), b)
		switch {
		case names.Exchange() != "":
		case isEntry && bound[names] == "":
			bound[names] = names.Target()
		case b.DestinationType == string(ladder.ToQueue) && !client.OwnsQueue(b.Destination):
			bound[entry.Of(client.Ladder.String(), b.Destination)] = b.Destination
		}
	}
	return bound
}

// findQueues returns the wanted queues that exist, and possibly others. It asks the management API
// only for queues that are not in the snapshot yet.
func findQueues(ctx context.Context, client *broker.Client, s *Snapshot, wanted map[entry.Names]string) (map[entry.Names]management.Queue, error) {
	found := map[entry.Names]management.Queue{}
	var unlisted []string
	for names, name := range wanted {
		if q, ok := s.Queue[name]; ok {
			found[names] = q
		} else if names.Target() != "" {
			unlisted = append(unlisted, regexp.QuoteMeta(name)+"$")
		} else {
			// Only a hash of the name is known, or the name has unusual characters, so list all.
			unlisted = append(unlisted, ".")
		}
	}
	if len(unlisted) == 0 {
		return found, nil
	}
	pattern := broker.AnyPrefix(unlisted...)
	if len(pattern) > broker.MaxPatternBytes {
		pattern = "."
	}
	listed, err := listQueues(ctx, client, s, pattern)
	for _, q := range listed {
		found[entry.Of(client.Ladder.String(), q.Name)] = q
	}
	return found, err
}
