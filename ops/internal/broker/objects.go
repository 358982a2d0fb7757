package broker

import (
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/route"
)

// TopologyWithParking returns l.Topology, including the queue and the exchange that park unroutable
// messages. For NServiceBus and Celery ladders, l.Topology itself omits these two objects.
func TopologyWithParking(l *ladder.Ladder) ladder.Topology {
	t := l.Topology()
	if hasParking(l, t) {
		return t
	}
	return MergeTopologies(t, l.Parking())
}

func hasParking(l *ladder.Ladder, t ladder.Topology) bool {
	return slices.ContainsFunc(t.Queues, func(q ladder.Queue) bool { return q.Name == l.ParkingQueue() })
}

// MergeTopologies returns the objects of two topologies. It can reuse the memory of the first.
func MergeTopologies(a, b ladder.Topology) ladder.Topology {
	return ladder.Topology{
		Exchanges: append(a.Exchanges, b.Exchanges...),
		Queues:    append(a.Queues, b.Queues...),
		Bindings:  append(a.Bindings, b.Bindings...),
	}
}

// HasEntries reports whether l supports entry queues, the buffers in front of consumers' queues.
func HasEntries(l *ladder.Ladder) bool { return l.EntryQueue("any") != "" }

// RouteBinding converts a binding of a route.
func RouteBinding(b route.Bind) ladder.Binding {
	target := ladder.ToQueue
	if b.ToExchange {
		target = ladder.ToExchange
	}
	return ladder.Binding{Source: b.Source, Destination: b.Destination, Target: target, Key: b.Key}
}

// ExchangePrefixes returns how the names of the exchanges in front of the users' queues begin. The
// names of the shared entry's exchanges and of the presence exchanges begin with one of these too.
func ExchangePrefixes(l *ladder.Ladder) []string {
	return Internals.Routes(l).Of(entry.Names{Ladder: l.String()}).Objects(route.Split).ExchangeNames()
}

// Bypass names the exchange that an interrupted change of a queue's route may have left on the
// broker. Its alternate exchange is a mark with the splitter's name.
func Bypass(names entry.Names) string {
	return names.Ladder + ".bypass" + strings.TrimPrefix(names.Queue(), names.Ladder+entry.Infix)
}

// ExchangesBefore returns the names of the ladder's exchanges in front of a user's exchange, in the
// order in which a message passes them. Delete them in this order too, or a message could reach
// only the sink. If exchange is "", the result has the prefixes of all such names.
func ExchangesBefore(l *ladder.Ladder, exchange string) []string {
	names := Internals.Routes(l).ToExchange(exchange).ExchangeNames()
	slices.Reverse(names)
	return names
}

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

// OwnsQueue reports whether a queue is part of the ladder.
func (c *Client) OwnsQueue(queue string) bool {
	if strings.HasPrefix(queue, c.Ladder.String()+".") {
		return true
	}
	if c.Format.Prefixed {
		return false
	}
	return queue == c.Ladder.ParkingQueue() || slices.Contains(LevelsOf(c.Ladder), queue)
}
