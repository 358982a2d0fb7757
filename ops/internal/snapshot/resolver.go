package snapshot

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// A Resolver maps the destinations of a ladder to the queues that are bound for them.
//
// An entry queue buffers messages in front of a consumer's queue. An "entry address" is the
// destination that routes retries to an entry queue. The address contains the name of the
// consumer's queue, or a hash of that name.
type Resolver struct {
	// APIError says why the management API has not shown the bindings of an existing ladder.
	APIError error

	ladder *ladder.Ladder
	routes *topic.Routes // nil if unknown
	// queueByAddress maps entry addresses to the names of bound queues.
	queueByAddress map[string]string
	entryTargets   map[string]string // the consumer's queue of each entry queue and splitter
	// exchanges has the users' exchanges that the ladder is connected to. The value is false if the
	// exchange would drop every message.
	exchanges map[string]bool
}

// NewResolver reads the bindings. Without the management API, all destinations count as bound.
func NewResolver(ctx context.Context, client *broker.Client) (*Resolver, error) {
	r := &Resolver{
		ladder:         client.Ladder,
		queueByAddress: map[string]string{},
		entryTargets:   map[string]string{},
		exchanges:      map[string]bool{},
	}
	if client.Management == nil {
		return r, nil
	}
	bindings, err := r.liveBindings(ctx, client)
	if err != nil {
		if !broker.CanContinueWithoutAPI(ctx, err) {
			return nil, err
		}
		if !errors.Is(err, management.ErrNotFound) {
			r.APIError = err
		}
		return r, nil // continue with AMQP alone
	}
	r.routes = topic.RoutesOf(client.Ladder, bindings)
	for _, b := range bindings {
		queue := cmp.Or(r.entryTargets[b.Destination], b.Destination)
		r.queueByAddress[entry.Of(client.Ladder.String(), queue).Address()] = queue
	}
	return r, nil
}

// liveBindings returns the bindings of the delivery exchange, except bindings to entry queues and
// splitters that lead to no queue. It fills r.entryTargets and r.exchanges.
func (r *Resolver) liveBindings(ctx context.Context, client *broker.Client) ([]management.Binding, error) {
	// Check the exchange first, because RabbitMQ can list no bindings for a missing one instead of
	// failing. After an error all destinations count as bound, and publishing reports the problem.
	if _, err := client.Management.Exchange(ctx, client.VHost, client.Ladder.DeliveryExchange()); err != nil {
		return nil, err
	}
	bindings, err := client.Management.BindingsFrom(ctx, client.VHost, client.Ladder.DeliveryExchange())
	if err == nil {
		bindings, _, err = FollowPresence(ctx, client, client.Ladder.String(), bindings)
	}
	if err == nil {
		err = r.readExchanges(ctx, client, bindings)
	}
	if err != nil {
		return nil, err
	}
	s := New()
	exchanges := map[string]bool{}
	for _, b := range bindings {
		if names, ok := entryOfBinding(client.Ladder.String(), b); ok {
			exchanges[names.Queue()] = true
		}
	}
	if err := readBindings(ctx, client, s, slices.Collect(maps.Keys(exchanges))); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(bindings, func(b management.Binding) bool {
		names, ok := entryOfBinding(client.Ladder.String(), b)
		if ok {
			r.entryTargets[b.Destination] = s.BoundTarget(names)
		}
		return ok && s.BoundTarget(names) == ""
	}), nil
}

// readExchanges fills r.exchanges, starting from the bindings of the delivery exchange.
func (r *Resolver) readExchanges(ctx context.Context, client *broker.Client, delivery []management.Binding) error {
	s := New()
	s.Bindings[r.ladder.DeliveryExchange()] = delivery
	isMissing := func(want route.Bind) bool { return !s.HasBinding(want) }
	for _, b := range delivery {
		names, _ := entry.Parse(b.Destination)
		exchange := names.Exchange()
		if exchange == "" {
			continue
		}
		objects := broker.Internals.Routes(r.ladder).ToExchange(exchange)
		sources := append(objects.ExchangeNames(), exchange)
		if err := readBindings(ctx, client, s, sources); err != nil {
			return err
		}
		if !slices.ContainsFunc(objects.Bindings(), isMissing) {
			r.exchanges[exchange] = len(s.Bindings[exchange]) > 0 || showsAlternate(ctx, client, exchange)
		}
	}
	return nil
}

// showsAlternate reports whether the management API shows an alternate exchange for an exchange.
// A failed request shows none, so messages then stay where they are.
func showsAlternate(ctx context.Context, client *broker.Client, exchange string) bool {
	e, _ := client.Management.Exchange(ctx, client.VHost, exchange)
	policies, _ := client.Management.Policies(ctx, client.VHost)
	return e.Arguments[topic.AlternateExchange] != nil || slices.ContainsFunc(policies, func(p management.Policy) bool {
		return p.Name == e.Policy && p.Definition[topic.AlternateExchange] != nil
	})
}

// Describe names a destination that Resolve has refused. For an exchange, it adds the remedy.
func (r *Resolver) Describe(destination string) string {
	exchange, ok := entry.ParseExchangeAddress(destination)
	if !ok {
		return destination
	}
	if _, connected := r.exchanges[exchange]; connected {
		return "exchange " + exchange + " has no bindings and would drop the message: bind its queues first"
	}
	command := suggest.Program{Flags: commandline.Flags(r.ladder), Exchange: exchange}.Declare()
	return "exchange " + exchange + " is missing or not connected to the ladder: once it exists, run `" + command + "`"
}

// Queues returns the queues that get the messages for a destination. The result complete is false
// if more queues may get the messages.
func (r *Resolver) Queues(destination string) (queues []string, complete bool) {
	if r.routes == nil {
		if queue, ok := strings.CutPrefix(destination, entry.RetryPrefix); ok {
			return []string{queue}, true
		}
		return nil, false
	}
	_, isExchange := entry.ParseExchangeAddress(destination)
	complete = !isExchange
	for _, taken := range r.routes.To(destination) {
		for _, b := range taken.Bindings {
			switch {
			case r.entryTargets[b.Destination] != "":
				queues = append(queues, r.entryTargets[b.Destination])
			case b.DestinationType == "queue":
				queues = append(queues, b.Destination)
			default:
				complete = false
			}
		}
	}
	slices.Sort(queues)
	return slices.Compact(queues), complete
}

// CopyQueueNames fills r.queueByAddress from another ladder, if r could not read its own bindings.
func (r *Resolver) CopyQueueNames(ctx context.Context, from *broker.Client) error {
	if r.routes != nil {
		return nil
	}
	other, err := NewResolver(ctx, from)
	if err == nil {
		maps.Copy(r.queueByAddress, other.queueByAddress)
	}
	return err
}

// Resolve returns the destination to publish a message to. The bool is false if it is certain that
// no queue is bound for that destination. Resolve keeps an entry address that is known to be bound.
// Any other entry address becomes the RetryDestination of the consumer's queue, if possible.
func (r *Resolver) Resolve(destination string, d *ladder.Delivery) (string, bool) {
	if exchange, ok := entry.ParseExchangeAddress(destination); ok {
		return destination, r.routes == nil || r.exchanges[exchange]
	}
	if r.routes != nil && len(r.routes.Exact[destination]) > 0 {
		return destination, true
	}
	destination = r.replaceEntryAddress(destination, d)
	if _, err := r.ladder.BindingKey(destination); err != nil {
		return destination, true // publishing reports an invalid destination
	}
	if r.routes != nil && len(r.routes.To(destination)) == 0 {
		return destination, false
	}
	_, isAddress := entry.ParseAddress(r.ladder.String(), destination)
	if isAddress && !broker.HasEntries(r.ladder) {
		return destination, false
	}
	return destination, true
}

// ReplaceEntryAddress replaces an entry address by the RetryDestination of the consumer's queue. It
// reads no bindings, so it replaces a hashed address only if the message names that queue.
func ReplaceEntryAddress(l *ladder.Ladder, destination string, d *ladder.Delivery) string {
	return (&Resolver{ladder: l}).replaceEntryAddress(destination, d)
}

// replaceEntryAddress replaces an entry address by the RetryDestination of the consumer's queue. A
// hashed address stays unchanged if neither a binding nor the message reveals that queue's name.
func (r *Resolver) replaceEntryAddress(destination string, d *ladder.Delivery) string {
	names, ok := entry.ParseAddress(r.ladder.String(), destination)
	if !ok {
		return destination
	}
	failedIn, _ := d.Headers[ladder.HeaderFailureQueue].(string)
	for _, queue := range []string{names.Target(), r.queueByAddress[destination], failedIn} {
		if entry.Of(names.Ladder, queue) == names {
			return r.ladder.RetryDestination(queue)
		}
	}
	return destination
}
