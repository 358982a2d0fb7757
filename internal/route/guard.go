package route

import (
	"crypto/rand"
	"slices"
	"strings"
)

// Some versions of RabbitMQ damage a virtual host if a binding from an auto-delete exchange meets
// the deletion of that exchange; see version.MayBreakExchanges. A guard prevents that. It binds the
// exchange to itself while the exchange gets other bindings, so neither the loss of its last queue
// nor a deletion "if unused" removes the exchange. The guard itself can meet a deletion, but the
// broker then only closes the connection.
//
// An unconditional deletion defeats a guard, and so does removing another program's guard.
//
// Of 600 plain bindings that raced with a deletion, 108 broke the exchange's record, and none of
// 1,300 guarded ones.

const guardPrefix = "ladder-guard-"

// NewGuardKey returns a random binding key for a guard, so that programs never share a guard.
func NewGuardKey() string { return guardPrefix + rand.Text() }

// IsGuardKey reports whether a binding key is from [NewGuardKey].
func IsGuardKey(key string) bool { return strings.HasPrefix(key, guardPrefix) }

// Guard returns the binding that guards an exchange.
func Guard(exchange, key string) Bind {
	return Bind{Source: exchange, Key: key, Destination: exchange, ToExchange: true}
}

// AutoDeleteExchange returns the name of the auto-delete exchange that the plan declares, or "".
func (p Plan) AutoDeleteExchange() string {
	if i := slices.IndexFunc(p.Prepare, isAutoDelete); i >= 0 {
		e, _ := p.Prepare[i].(Exchange)
		return e.Name
	}
	return ""
}

func isAutoDelete(step Step) bool {
	e, ok := step.(Exchange)
	return ok && e.AutoDelete
}

// WithGuard returns the plan with a guard right after the declaration of its auto-delete exchange.
// The caller must remove the guard; see [Plan.KeysWithRemoval].
func (p Plan) WithGuard(guard Bind) Plan {
	declaration := slices.IndexFunc(p.Prepare, isAutoDelete)
	p.Prepare = slices.Insert(slices.Clone(p.Prepare), declaration+1, Step(guard))
	return p
}

// KeysWithRemoval returns the steps of all keys, with the removal of a guard right after the last
// binding that needs it. A later removal would lengthen the time in which a key has two routes.
func (p Plan) KeysWithRemoval(guard Bind) []Step {
	steps := slices.Concat(p.Keys...)
	end := 0
	for i, step := range steps {
		if b, ok := step.(Bind); ok && b.Source == guard.Source {
			end = i + 1
		}
	}
	return slices.Insert(steps, end, Step(Unbind(guard)))
}

// WithoutAutoDelete returns a plan that needs no guard, because it neither declares its auto-delete
// exchange nor adds bindings from it. If a renewal with such a plan restores a destination that was
// unbound, its messages without a delay pass through the entry queue, which is slower, until the
// consumer restarts.
func (p Plan) WithoutAutoDelete() Plan {
	exchange := p.AutoDeleteExchange()
	without := func(steps []Step) []Step {
		return slices.DeleteFunc(slices.Clone(steps), func(step Step) bool {
			b, _ := step.(Bind)
			return isAutoDelete(step) || b.Source == exchange
		})
	}
	rest := Plan{Route: p.Route, Prepare: without(p.Prepare), Finish: p.Finish}
	for _, steps := range p.Keys {
		rest.Keys = append(rest.Keys, without(steps))
	}
	return rest
}
