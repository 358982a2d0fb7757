package route

import (
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/internal/entry"
)

// This file defines all objects between a ladder's delivery exchange and the users' queues and
// exchanges. Package entry names them.
//
// Declarations, renewals, inspections, exports and the cleaning derive from these lists. A new
// object also needs a name that [entry.Owner] recognizes, and a place in the order of deletions in
// ops/internal/change.

// A Ladder has what the routes need to know about a ladder.
type Ladder struct {
	Name       string // the full name, such as "ladder.25x1s"
	Levels     int
	Delivery   string // the delivery exchange
	Unroutable string // the exchange that parks messages
}

// A Target is a user's queue in a ladder.
type Target struct {
	Ladder Ladder
	Name   string
	Names  entry.Names
}

// To returns the target for a queue.
func (l Ladder) To(queue string) Target {
	return Target{Ladder: l, Name: queue, Names: entry.Of(l.Name, queue)}
}

// Of returns the target of the given names. Its Name is "" if they have only a hash of it.
func (l Ladder) Of(names entry.Names) Target {
	return Target{Ladder: l, Name: names.Target(), Names: names}
}

// Objects returns all objects of a route, except the bindings of single keys; see [Target.Plan].
func (t Target) Objects(r Route) Objects {
	if r.UsesEntry() {
		return slices.Concat(t.Entry(), t.ForDestinations(r))
	}
	return t.ForDestinations(r)
}

// Entry returns the queue's own entry queue, with its exchange and the binding for retries. Retries
// can use these objects on any route.
//
// The exchange parks the messages of a queue that was deleted, and lets messages keep their routing
// key. It comes after the binding for retries, because passive consumers take the exchange as proof
// that this binding exists.
func (t Target) Entry() Objects {
	name := t.Names.Queue()
	return Objects{
		t.EntryQueue(),
		t.toQueue(name, t.EntryKey()),
		Exchange{Name: name, Kind: "fanout", Alternate: t.Ladder.Unroutable},
		Bind{Source: name, Destination: t.Name},
	}
}

// EntryQueue returns the queue's own entry queue. The queue never keeps a retry until it is due,
// although RabbitMQ 4.4 could. Its TTL of 0 overrides Expiration, so a clock that is behind would
// make the message early.
func (t Target) EntryQueue() Queue { return Queue{Name: t.Names.Queue()} }

// EntryKey returns the binding key of the retries that pass through the entry queue.
func (t Target) EntryKey() string { return t.Ladder.addressKey(t.Names) }

func (l Ladder) addressKey(names entry.Names) string {
	return strings.Repeat("*.", l.Levels) + names.Address()
}

// presenceKey binds an auto-delete exchange to its queue, so that the exchange stays while the
// queue has no other binding to it. It is not a routing key of any ladder.
const presenceKey = "ladder-presence"

// ForDestinations returns the objects of a route that only destinations use, and no retries.
func (t Target) ForDestinations(r Route) Objects {
	keep := func(e Exchange) Objects {
		return Objects{e, Bind{Source: e.Name, Key: presenceKey, Destination: t.Name}}
	}
	switch {
	case r.HasSplitter():
		return slices.Concat(t.Input(), keep(t.Splitter()))
	case r == Shared:
		return slices.Concat(t.Ladder.SharedEntry(), keep(t.presence()))
	}
	return nil
}

// Input returns the exchange between the splitter and the entry queue, with its binding.
func (t Target) Input() Objects {
	return Objects{
		Exchange{Name: t.Names.Input(), Kind: "fanout", Alternate: t.Ladder.Unroutable},
		Bind{Source: t.Names.Input(), Destination: t.Names.Queue()},
	}
}

// Splitter returns the queue's splitter. It is a direct exchange, because a topic exchange costs
// undelayed messages half as much again of the broker's processor time. The price is that a direct
// binding can't be replaced without a moment in which both routes deliver.
func (t Target) Splitter() Exchange {
	return Exchange{Name: t.Names.Splitter(), Kind: "direct", Alternate: t.Names.Input(), AutoDelete: true}
}

func (t Target) presence() Exchange {
	return Exchange{
		Name:       t.Names.Presence(),
		Kind:       "direct",
		Alternate:  entry.SharedInput(t.Ladder.Name),
		AutoDelete: true,
		// A broker with Mnesia forgets transient queues when it crashes, and keeps their durable
		// exchanges. AMQP does not tell us whether the queue is transient, except by its name.
		Transient: entry.IsServerNamed(t.Name),
	}
}

// SharedEntry returns the shared entry queue with its output and its input. The output has no
// alternate exchange, because a message that was parked there could have reached a permanent queue
// too.
func (l Ladder) SharedEntry() Objects {
	name := entry.SharedQueue(l.Name)
	input := entry.SharedInput(l.Name)
	return Objects{
		Queue{Name: name, AtMostOnce: true},
		Exchange{Name: name, Kind: "topic"},
		Exchange{Name: input, Kind: "fanout", Alternate: l.Unroutable},
		Bind{Source: input, Destination: name},
	}
}

// ToExchange returns the objects that lead to a user's exchange, which is not among them:
//
//	delivery -> entry queue -> entry exchange -> fork -+-> link -> the user's exchange
//	                                                   +-> sink
//
// The entry queue keeps a full subscriber from blocking the levels. The sink is a queue that
// discards everything, because no exchange has its name. It makes each message routable, or 32
// messages without a subscriber would block the entry queue. If the user's exchange is deleted, the
// link has no binding, and its alternate exchange parks the messages.
//
// The route is built from its end, so that no message reaches only the sink.
func (l Ladder) ToExchange(exchange string) Objects {
	names := entry.OfExchange(l.Name, exchange)
	name := names.Queue()
	return Objects{
		Queue{Name: name},
		Queue{Name: names.Sink(), AtMostOnce: true},
		Exchange{Name: names.Link(), Kind: "fanout", Alternate: l.Unroutable},
		Bind{Source: names.Link(), Destination: exchange, ToExchange: true},
		Exchange{Name: names.Fork(), Kind: "fanout"},
		Bind{Source: names.Fork(), Destination: names.Link(), ToExchange: true},
		Bind{Source: names.Fork(), Destination: names.Sink()},
		Exchange{Name: name, Kind: "fanout"},
		Bind{Source: name, Destination: names.Fork(), ToExchange: true},
		Bind{Source: l.Delivery, Key: l.addressKey(names), Destination: name},
	}
}

// FindExchange returns the exchange of this name, if it belongs to any route of the ladder.
func (l Ladder) FindExchange(name string) (Exchange, bool) {
	for _, e := range l.candidatesFor(name).Exchanges() {
		if e.Name == name {
			return e, true
		}
	}
	return Exchange{}, false
}

// candidatesFor returns the only objects that can include an exchange of this name.
func (l Ladder) candidatesFor(name string) Objects {
	if names, ok := entry.Owner(l.Name, name); ok {
		return l.Of(names).Objects(Split)
	}
	if names, ok := entry.ParsePresence(l.Name, name); ok {
		return l.Of(names).Objects(Shared)
	}
	for _, prefix := range l.ToExchange("").ExchangeNames() {
		if exchange, ok := strings.CutPrefix(name, prefix); ok {
			return l.ToExchange(exchange)
		}
	}
	return l.SharedEntry()
}
