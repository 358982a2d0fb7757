package broker

import (
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
)

// WithParking returns the objects of a ladder with its parking queue and unroutable exchange.
// Topology leaves these out if the ladder does not park messages by itself.
func WithParking(l *ladder.Ladder) ladder.Topology {
	t := l.Topology()
	if hasParking(l, t) {
		return t
	}
	return Joined(t, l.Parking())
}

// hasParking tells whether a topology includes the ladder's parking queue.
func hasParking(l *ladder.Ladder, t ladder.Topology) bool {
	return slices.ContainsFunc(t.Queues, func(q ladder.Queue) bool { return q.Name == l.ParkingQueue() })
}

// Joined returns the objects of two topologies. It can reuse the memory of the first.
func Joined(a, b ladder.Topology) ladder.Topology {
	return ladder.Topology{
		Exchanges: append(a.Exchanges, b.Exchanges...), Queues: append(a.Queues, b.Queues...), Bindings: append(a.Bindings, b.Bindings...),
	}
}

// HasEntries tells whether the consumers of a ladder have entry queues.
func HasEntries(l *ladder.Ladder) bool { return l.EntryQueue("any") != "" }

// QueueNames returns the names of all queues of a topology.
func QueueNames(t ladder.Topology) []string {
	var names []string
	for _, q := range t.Queues {
		names = append(names, q.Name)
	}
	return names
}

// LevelsOf returns the names of a ladder's levels, the lowest first.
func LevelsOf(l *ladder.Ladder) []string {
	names := make([]string, l.Config().Levels)
	for k := range names {
		names[k] = l.Level(k)
	}
	return names
}

// OwnsQueue tells whether a queue is part of the ladder.
func (c *Client) OwnsQueue(queue string) bool {
	if strings.HasPrefix(queue, c.Ladder.String()+".") {
		return true
	}
	return !c.Format.Prefixed && (queue == c.Ladder.ParkingQueue() || slices.Contains(LevelsOf(c.Ladder), queue))
}
