package binder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
)

// This file sends the steps of package route.

// Send sends steps in one round trip.
func Send(ctx context.Context, on session.Caller, steps []route.Step) error {
	return on.Pipeline(ctx, requestsFor(on, steps)...)
}

// A MismatchFunc describes the broker's refusal of an object that exists with other arguments. The
// kind is "queue" or "exchange". The function returns other errors unchanged.
type MismatchFunc func(err error, kind, name string, arguments map[string]any) error

// Declare declares objects in one round trip. If the broker refuses one of them, Declare repeats
// the steps one at a time, so that the error names that object.
func Declare(ctx context.Context, on session.Caller, operation string, objects route.Objects, asMismatch MismatchFunc) error {
	return declare.Batch(ctx, on, operation, requestsFor(on, objects), func() error {
		return on.Do(ctx, func(ch *amqp.Channel) error {
			var calls []declare.Step
			for _, step := range objects {
				calls = append(calls, namedCall(ch, step, asMismatch))
			}
			return declare.Run(ctx, calls)
		})
	})
}

func namedCall(ch *amqp.Channel, step route.Step, asMismatch MismatchFunc) declare.Step {
	send := func() error { return request(step)(ch, false) }
	declaration := func(kind, name string, arguments map[string]any) declare.Step {
		return declare.NewStep("declare "+kind+" "+name, func() error { return asMismatch(send(), kind, name, arguments) })
	}
	switch s := step.(type) {
	case route.Exchange:
		return declaration("exchange", s.Name, s.Arguments())
	case route.Queue:
		return declaration("queue", s.Name, s.Arguments())
	case route.Bind:
		if s.ToExchange {
			return declare.NewStep("bind exchange "+s.Destination, send)
		}
		return declare.NewStep("bind queue "+s.Destination, send)
	}
	panic(fmt.Sprintf("ladder: %T declares nothing", step))
}

// RenewBindings makes the bindings among objects again. It leaves the connection open if the broker
// is slow to answer.
func RenewBindings(ctx context.Context, on *session.Session, objects route.Objects) error {
	return on.PipelineBestEffort(ctx, bindingRequests(objects)...)
}

func bindingRequests(objects route.Objects) (requests []session.Request) {
	for _, binding := range objects.Bindings() {
		requests = append(requests, request(binding))
	}
	return requests
}

// sendPlan sends all steps of a plan but its Finish.
func (b *Binder) sendPlan(ctx context.Context, on session.Caller, plan route.Plan, keys []string) error {
	err := b.sendAtOnce(ctx, on, plan, slices.Concat(plan.Keys...))
	if session.ChannelRefused(err) {
		return b.sendKeyByKey(ctx, on, plan, keys)
	}
	return err
}

// sendAtOnce prepares a route and sends the steps of its keys. It takes one round trip, and
// stops at the first refusal.
func (b *Binder) sendAtOnce(ctx context.Context, on session.Caller, plan route.Plan, keySteps []route.Step) error {
	requests := slices.Concat(b.preparation(on, plan), requestsFor(on, keySteps))
	return b.wrapError(on.Pipeline(ctx, requests...))
}

// sendKeyByKey follows a refusal of sendAtOnce. It prepares the route again, because another
// program's check can delete an exchange before it is bound.
func (b *Binder) sendKeyByKey(ctx context.Context, on session.Caller, plan route.Plan, keys []string) error {
	if err := on.Pipeline(ctx, b.preparation(on, plan)...); err != nil {
		return b.recordRefusal(plan.Route, b.wrapError(err))
	}
	return b.sendEach(ctx, on, "bind", keys, plan.Keys)
}

// preparation returns the requests that declare the objects of a plan's route.
func (b *Binder) preparation(on session.Caller, plan route.Plan) []session.Request {
	requests := requestsFor(on, plan.Prepare)
	if plan.Route == route.Shared { // the shared entry queue must not be declared for a missing ladder
		return slices.Insert(requests, 0, declare.ExchangeExistsRequest(b.queue.Ladder.Delivery))
	}
	return requests
}

func (b *Binder) wrapError(err error) error {
	return declare.WrapError("bind queue "+b.queue.Name, err)
}

// sendEach sends the steps of each key, and continues after a key that the broker refuses.
func (b *Binder) sendEach(ctx context.Context, on session.Caller, verb string, keys []string, steps [][]route.Step) error {
	var errs []error
	for i, key := range keys {
		if err := Send(ctx, on, steps[i]); err != nil {
			errs = append(errs, b.destinationError(verb, b.destinationOf(key), session.Explain(err)))
		}
	}
	return errors.Join(errs...)
}

// sendAll is like sendEach, but takes one round trip if the broker refuses nothing.
func (b *Binder) sendAll(ctx context.Context, on session.Caller, verb string, keys []string, steps [][]route.Step) error {
	if len(keys) == 0 {
		return nil
	}
	requests := requestsFor(on, slices.Concat(steps...))
	return declare.Batch(ctx, on, verb+" queue "+b.queue.Name, requests, func() error { return b.sendEach(ctx, on, verb, keys, steps) })
}

func (b *Binder) destinationError(verb, destination string, err error) error {
	return fmt.Errorf("ladder: %s queue %s, destination %.80q: %w", verb, b.queue.Name, destination, err)
}

// destinationOf is the inverse of BindingKey.
func (b *Binder) destinationOf(key string) string {
	example, _ := b.config.Ladder.BindingKey("x")
	return strings.TrimPrefix(key, strings.TrimSuffix(example, "x"))
}

// requestsFor returns the requests for steps. They share a round trip only on the library's own
// connections, because a request that follows a refused one can close the connection.
func requestsFor(on session.Caller, steps []route.Step) (requests []session.Request) {
	if _, own := on.(*session.Session); own && slices.ContainsFunc(steps, isQueueUnbind) {
		return []session.Request{inOneRoundTrip(steps)}
	}
	for _, step := range steps {
		requests = append(requests, request(step))
	}
	return requests
}

// inOneRoundTrip returns a request that sends steps in one round trip, although queue.unbind always
// has an answer. Each of those calls waits in a goroutine. The calls can get each other's answers,
// which does no harm, because the answers are all the same.
func inOneRoundTrip(steps []route.Step) session.Request {
	return func(ch *amqp.Channel, _ bool) error {
		errs := make([]error, len(steps))
		var unbinds sync.WaitGroup
		for i, step := range steps {
			switch last := i == len(steps)-1; {
			case last:
				if !isQueueUnbind(step) {
					unbinds.Wait() // this step has another kind of answer
				}
				errs[i] = request(step)(ch, false)
			case isQueueUnbind(step):
				// Messages arrive twice until the broker gets this step, so let it go before the next.
				started := make(chan struct{})
				unbinds.Go(func() {
					close(started)
					errs[i] = request(step)(ch, false)
				})
				<-started
			default:
				errs[i] = request(step)(ch, true)
			}
			if !isQueueUnbind(step) && errs[i] != nil {
				break
			}
		}
		unbinds.Wait()
		// Only one call gets the broker's refusal. The others find the channel closed.
		if i := slices.IndexFunc(errs, func(err error) bool { return err != nil && !errors.Is(err, amqp.ErrClosed) }); i >= 0 {
			return errs[i]
		}
		return cmp.Or(errs...)
	}
}

func isQueueUnbind(step route.Step) bool {
	unbind, ok := step.(route.Unbind)
	return ok && !unbind.ToExchange
}

func request(step route.Step) session.Request {
	return func(ch *amqp.Channel, noWait bool) error {
		switch s := step.(type) {
		case route.Exchange:
			return ch.ExchangeDeclare(s.Name, s.Kind, !s.Transient, s.AutoDelete, true, noWait, s.Arguments())
		case route.Queue:
			_, err := ch.QueueDeclare(s.Name, true, false, false, noWait, s.Arguments())
			return err
		case route.Bind:
			if s.ToExchange {
				return ch.ExchangeBind(s.Destination, s.Key, s.Source, noWait, nil)
			}
			return ch.QueueBind(s.Destination, s.Key, s.Source, noWait, nil)
		case route.Unbind:
			if s.ToExchange {
				return ch.ExchangeUnbind(s.Destination, s.Key, s.Source, noWait, nil)
			}
			return ch.QueueUnbind(s.Destination, s.Key, s.Source, nil)
		}
		panic(fmt.Sprintf("ladder: unknown step %T", step))
	}
}
