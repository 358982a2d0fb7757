package route

import (
	"strings"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/pattern"
)

// A Plan gives binding keys their route. It can be interrupted at any step, repeated, and run beside
// another plan, and a key that had a route still has one. That is so because a binding is removed
// only after the one that replaces it, and only in the order direct, shared, splitter.
//
// AMQP can't replace a binding in one step, so a message that falls due between the two steps
// arrives twice.
type Plan struct {
	Route Route
	// Prepare declares the objects that the keys need, except for those of [Target.Entry].
	Prepare Objects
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

// Plan returns the steps that bind the queue to keys of the delivery exchange.
func (t Target) Plan(f Facts, keys []string) Plan {
	p := Plan{Route: f.Route()}
	p.Prepare = t.ForDestinations(p.Route)
	for _, key := range keys {
		steps := t.bind(p.Route, key)
		if p.Route.UsesEntry() && f.mayBeShared() {
			steps = append(steps, Unbind(t.toExchange(t.Names.Presence(), key)))
			p.Finish = append(p.Finish, Unbind(t.fromShared(key)))
		}
		p.Keys = append(p.Keys, steps)
	}
	return p
}

// bind builds the route of one key from its end, and then removes the bindings that it replaces.
func (t Target) bind(r Route, key string) []Step {
	splitter := t.Names.Splitter()
	presence := t.Names.Presence()
	direct := t.toQueue(t.Name, key)
	toEntry := t.toQueue(t.Names.Queue(), key)
	switch r {
	case Direct:
		return []Step{direct}
	case Shared:
		// Removing a binding that never exists makes the broker check the user's topic permission.
		// Without that check, the queue would get a forbidden destination's messages from the output.
		permitted := Unbind(t.toExchange(entry.SharedInput(t.Ladder.Name), key))
		return []Step{
			permitted,
			t.fromShared(key),
			t.toExchange(presence, key),
			Unbind(direct),
			Unbind(t.Shortcut(key)),
		}
	case Split:
		return []Step{t.undelayed(splitter, key), t.toExchange(splitter, key), Unbind(direct)}
	case Isolated:
		return []Step{t.toExchange(splitter, key), Unbind(direct), Unbind(toEntry), Unbind(t.undelayed(splitter, key))}
	case EntryOnly:
		return []Step{toEntry, Unbind(direct)}
	case None:
	}
	return nil
}

// BindDirect returns the step that adds a key's direct binding.
func (t Target) BindDirect(key string) Step { return t.toQueue(t.Name, key) }

// UnbindDirect returns the step that removes a key's direct binding.
func (t Target) UnbindDirect(key string) Step { return Unbind(t.toQueue(t.Name, key)) }

// UnbindIndirect returns the steps that remove all other routes of a key.
func (t Target) UnbindIndirect(key string) []Step {
	return []Step{
		Unbind(t.toExchange(t.Names.Splitter(), key)),
		Unbind(t.toExchange(t.Names.Presence(), key)),
		Unbind(t.toQueue(t.Names.Queue(), key)),
		Unbind(t.undelayed(t.Names.Splitter(), key)),
		Unbind(t.Shortcut(key)),
		Unbind(t.fromShared(key)),
	}
}

// Shortcut returns a binding that no route has, but that brokers and files of definitions have
// stored. It leads a key's undelayed messages past the shared entry queue.
func (t Target) Shortcut(key string) Bind { return t.undelayed(t.Names.Presence(), key) }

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

func (t Target) undelayed(exchange, key string) Bind {
	return Bind{Source: exchange, Key: UndelayedKey(t.Ladder.Levels, key), Destination: t.Name}
}

func (t Target) toQueue(queue, key string) Bind {
	return Bind{Source: t.Ladder.Delivery, Key: key, Destination: queue}
}

func (t Target) toExchange(exchange, key string) Bind {
	return Bind{Source: t.Ladder.Delivery, Key: key, Destination: exchange, ToExchange: true}
}

func (t Target) fromShared(key string) Bind {
	return Bind{Source: entry.SharedQueue(t.Ladder.Name), Key: key, Destination: t.Name}
}
