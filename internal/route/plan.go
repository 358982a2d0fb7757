package route

import (
	"strings"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/pattern"
)

// A Step is one change on the broker: an [Exchange], a [Bind] or an [Unbind].
type Step interface{ step() }

// An Exchange step declares an internal exchange.
type Exchange struct {
	Name, Kind string
	Alternate  string
	AutoDelete bool
	Transient  bool
}

// A Bind step adds a binding.
type Bind struct {
	Source, Key, Destination string
	ToExchange               bool
}

// An Unbind step removes a binding, if it exists. If the binding leads to a queue, the step may
// take effect after later steps.
type Unbind Bind

func (Exchange) step() {}
func (Bind) step()     {}
func (Unbind) step()   {}

// A Plan gives binding keys their route. It can be interrupted at any step, repeated, and run beside
// another plan, and a key that had a route still has one. That is so because a binding is removed
// only after the one that replaces it, and only in the order direct, shared, splitter.
//
// AMQP can't replace a binding in one step, so a message that falls due between the two steps
// arrives twice.
type Plan struct {
	Route Route
	// Prepare declares the route's exchanges. The entry queue, or the shared one, must exist.
	Prepare []Step
	// Keys has the steps for each key. A topic permission can refuse the steps of a single key.
	Keys [][]Step
	// Finish has the steps that must wait until messages have left the shared entry queue.
	Finish []Step
}

// Additions returns the part of the plan that builds the route, and removes no other one.
func (p Plan) Additions() Plan {
	additions := Plan{Route: p.Route, Prepare: p.Prepare}
	for _, steps := range p.Keys {
		for len(steps) > 0 && isUnbind(steps[len(steps)-1]) {
			steps = steps[:len(steps)-1]
		}
		additions.Keys = append(additions.Keys, steps)
	}
	return additions
}

func isUnbind(step Step) bool {
	_, ok := step.(Unbind)
	return ok
}

// A Queue is a user's queue in a ladder.
type Queue struct {
	Name       string
	Names      entry.Names
	Levels     int
	Delivery   string // the ladder's delivery exchange
	Unroutable string // the exchange that parks messages
}

// presenceKey binds an auto-delete exchange to its queue, so that the exchange stays while the queue
// has no other binding to it. It is not a routing key of any ladder.
const presenceKey = "ladder-presence"

// Plan returns the steps that bind the queue to keys of the delivery exchange.
func (q Queue) Plan(f Facts, keys []string) Plan {
	p := Plan{Route: f.Route()}
	p.Prepare = q.prepare(p.Route)
	usesEntry := p.Route.HasSplitter() || p.Route == EntryOnly
	for _, key := range keys {
		steps := q.bind(p.Route, key)
		if usesEntry && f.mayBeShared() {
			steps = append(steps, Unbind(q.toExchange(q.Names.Presence(), key)))
			p.Finish = append(p.Finish, Unbind(q.fromShared(key)))
		}
		p.Keys = append(p.Keys, steps)
	}
	return p
}

func (q Queue) prepare(r Route) []Step {
	switch {
	case r.HasSplitter():
		return []Step{
			Exchange{Name: q.Names.Input(), Kind: "fanout", Alternate: q.Unroutable},
			Bind{Source: q.Names.Input(), Destination: q.Names.Queue()},
			Exchange{Name: q.Names.Splitter(), Kind: "direct", Alternate: q.Names.Input(), AutoDelete: true},
			Bind{Source: q.Names.Splitter(), Key: presenceKey, Destination: q.Name},
		}
	case r == Shared:
		presence := Exchange{Name: q.Names.Presence(), Kind: "direct", Alternate: entry.SharedInput(q.Names.Ladder), AutoDelete: true}
		// A broker with Mnesia forgets transient queues when it crashes, and keeps their durable
		// exchanges. AMQP does not tell us whether the queue is transient, except by its name.
		presence.Transient = entry.IsServerNamed(q.Name)
		return []Step{presence, Bind{Source: presence.Name, Key: presenceKey, Destination: q.Name}}
	}
	return nil
}

// bind builds the route of one key from its end, and then removes the bindings that it replaces.
func (q Queue) bind(r Route, key string) []Step {
	splitter := q.Names.Splitter()
	presence := q.Names.Presence()
	direct := q.toQueue(q.Name, key)
	toEntry := q.toQueue(q.Names.Queue(), key)
	switch r {
	case Direct:
		return []Step{direct}
	case Shared:
		// Removing a binding that never exists makes the broker check the user's topic permission.
		// Without that check, the queue would get a forbidden destination's messages from the output.
		permitted := Unbind(q.toExchange(entry.SharedInput(q.Names.Ladder), key))
		// Brokers can have a stored binding that leads undelayed messages past the shared entry queue.
		bypass := q.undelayed(presence, key)
		return []Step{permitted, q.fromShared(key), q.toExchange(presence, key), Unbind(direct), Unbind(bypass)}
	case Split:
		return []Step{q.undelayed(splitter, key), q.toExchange(splitter, key), Unbind(direct)}
	case Isolated:
		return []Step{q.toExchange(splitter, key), Unbind(direct), Unbind(toEntry), Unbind(q.undelayed(splitter, key))}
	case EntryOnly:
		return []Step{toEntry, Unbind(direct)}
	case None:
	}
	return nil
}

// BindDirect returns the step that adds a key's direct binding.
func (q Queue) BindDirect(key string) Step { return q.toQueue(q.Name, key) }

// UnbindDirect returns the step that removes a key's direct binding.
func (q Queue) UnbindDirect(key string) Step { return Unbind(q.toQueue(q.Name, key)) }

// UnbindIndirect returns the steps that remove all other routes of a key.
func (q Queue) UnbindIndirect(key string) []Step {
	return []Step{
		Unbind(q.toExchange(q.Names.Splitter(), key)),
		Unbind(q.toExchange(q.Names.Presence(), key)),
		Unbind(q.toQueue(q.Names.Queue(), key)),
		Unbind(q.undelayed(q.Names.Splitter(), key)),
		Unbind(q.undelayed(q.Names.Presence(), key)),
		Unbind(q.fromShared(key)),
	}
}

// UndelayedKey returns the routing key that messages without a delay have for a binding key. A
// splitter matches no wildcards, so a key whose destination has one is returned unchanged. All its
// messages then pass through the entry queue.
func UndelayedKey(levels int, key string) string {
	destination, ok := strings.CutPrefix(key, strings.Repeat("*.", levels))
	if !ok || pattern.HasWildcard(destination) {
		return key
	}
	return strings.Repeat("0.", levels) + destination
}

func (q Queue) undelayed(exchange, key string) Bind {
	return Bind{Source: exchange, Key: UndelayedKey(q.Levels, key), Destination: q.Name}
}

func (q Queue) toQueue(queue, key string) Bind {
	return Bind{Source: q.Delivery, Key: key, Destination: queue}
}

func (q Queue) toExchange(exchange, key string) Bind {
	return Bind{Source: q.Delivery, Key: key, Destination: exchange, ToExchange: true}
}

func (q Queue) fromShared(key string) Bind {
	return Bind{Source: entry.SharedQueue(q.Names.Ladder), Key: key, Destination: q.Name}
}
