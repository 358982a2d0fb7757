package binder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/version"
)

// This file binds a consumer's queue to the user's exchanges. Each exchange has its own calls and
// its own state, so a missing one holds up neither the others nor the consumer.

// An Exchange is one of the user's exchanges, with the queue's bindings to it.
type Exchange struct {
	Name     string
	Kind     string // "" if another program declares the exchange
	Bindings []ExchangeBinding
}

// An ExchangeBinding is a binding to an [Exchange].
type ExchangeBinding struct {
	Key       string
	Arguments amqp.Table
}

// An exchangeState is the result of the attempts to bind the queue to an Exchange.
type exchangeState struct {
	bound   bool  // the last attempt has succeeded
	problem error // the last reason that the user must remove; nil once the queue is bound
}

// The advice in the error about a missing exchange. A consumer waits for it, but an operator fails.
var (
	errNoExchange     = fmt.Errorf("%w, or name its kind in the binding", suggest.ErrUsersExchange)
	errAwaitsExchange = fmt.Errorf("waiting for it: %w", errNoExchange)
)

// ExchangesBound returns a channel that is closed when the queue is first bound to all of the
// user's exchanges.
func (b *Binder) ExchangesBound() <-chan struct{} { return b.exchangesBound }

// ExchangeErr returns why the queue cannot be bound to one of the user's exchanges, or nil.
func (b *Binder) ExchangeErr() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range b.exchanges {
		if s.problem != nil {
			return s.problem
		}
	}
	return nil
}

func (b *Binder) exchangeState(i int) exchangeState {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.exchanges[i]
}

// startExchanges binds the queue to all exchanges. A missing exchange is no error, and neither is a
// refusal if the consumer has run before.
func (b *Binder) startExchanges(ctx context.Context, on *session.Session, wasReady bool) error {
	for i, e := range b.config.Exchanges {
		err := b.buildExchange(ctx, on, e)
		rebindRefused := wasReady && b.needsUser(err)
		if err != nil && !rebindRefused && !errors.Is(err, errAwaitsExchange) {
			return err
		}
		b.recordExchange(i, err)
	}
	return nil
}

// keepExchangesBound checks or renews the bindings in each round of requestRenewals. It looks for a
// missing exchange more often, because that exchange drops messages from the moment it is declared.
func (b *Binder) keepExchangesBound(ctx context.Context, on *session.Session, rounds <-chan roundKind) {
	for polls := 1; ; polls++ {
		var poll <-chan time.Time
		if b.awaitsExchange() {
			poll = time.After(session.Backoff.Jittered(polls))
		} else {
			polls = 0
		}
		var r roundKind
		select {
		case <-ctx.Done():
			return
		case <-poll:
			r = pollRound
		case r = <-rounds:
		}
		for i := range b.config.Exchanges {
			b.keepExchangeBound(ctx, on, i, r)
		}
	}
}

// A roundKind says what keepExchangesBound does.
type roundKind int

const (
	pollRound    roundKind = iota // it only looks for the missing exchanges
	checkRound                    // it checks that the exchanges exist, and repeats failed attempts
	renewalRound                  // it binds again, because an exchange may have been replaced
)

func (b *Binder) awaitsExchange() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.exchanges, exchangeState.isMissing)
}

func (s exchangeState) isMissing() bool { return errors.Is(s.problem, errAwaitsExchange) }

// keepExchangeBound does one round's work for one exchange.
func (b *Binder) keepExchangeBound(ctx context.Context, on *session.Session, i int, r roundKind) {
	e := b.config.Exchanges[i]
	background := session.InBackground(ctx)
	switch s := b.exchangeState(i); {
	case s.isMissing():
		if e.Kind == "" && isExchangeMissing(e.lookFor(background, on)) {
			return
		}
	case r == pollRound:
		return
	case s.bound:
		var err error
		if r == renewalRound {
			err = e.Bind(background, on, b.queue.Name)
		} else {
			err = e.lookFor(background, on)
		}
		if err == nil {
			return
		}
		if isExchangeMissing(err) && e.Kind != "" {
			b.config.Logger.Warn("ladder: exchange was deleted with its bindings, and is declared again; the queue may have missed messages",
				"queue", b.queue.Name, "exchange", e.Name)
		}
	}
	err := b.buildExchange(background, on, e)
	if ctx.Err() == nil { // otherwise the next start may have a newer result
		b.recordExchange(i, err)
	}
}

// buildExchange declares an exchange if it has a Kind, and binds the queue to it.
func (b *Binder) buildExchange(ctx context.Context, on *session.Session, e Exchange) error {
	forbidden, err := e.prepare(ctx, on, b.config.ErrInvalidConfig)
	if err != nil {
		return err
	}
	err = e.Bind(ctx, on, b.queue.Name)
	switch {
	case !isExchangeMissing(err):
		return err
	case forbidden != nil:
		return forbidden
	}
	return e.missing(errAwaitsExchange)
}

// PrepareExchanges declares the missing exchanges for an operator, who then calls [Exchange.Bind].
// It declares none if one of them has no Kind, or if an existing one is unsuitable. In the second
// case, the error wraps errInvalidConfig.
func PrepareExchanges(ctx context.Context, on *session.Session, exchanges []Exchange, errInvalidConfig error) error {
	var missing []Exchange
	for _, e := range exchanges {
		switch err := e.lookFor(ctx, on); {
		case isExchangeMissing(err) && e.Kind == "":
			return e.missing(errNoExchange)
		case isExchangeMissing(err):
			missing = append(missing, e)
		// RabbitMQ 4.3.0 answers only with configure permission, which a binding does not need.
		case err == nil, isAccessRefused(err):
			if _, err := e.prepare(ctx, on, errInvalidConfig); err != nil {
				return err
			}
		default:
			return declare.WrapError("look for exchange "+e.Name, err)
		}
	}
	for _, e := range missing {
		forbidden, err := e.prepare(ctx, on, errInvalidConfig)
		if err := cmp.Or(err, forbidden); err != nil {
			return err
		}
	}
	return nil
}

// prepare declares the exchange if it has a Kind, and checks that an existing one is suitable. If
// the user may not declare the exchange, forbidden says so. That matters only if it is missing.
func (e Exchange) prepare(ctx context.Context, on *session.Session, errInvalidConfig error) (forbidden, err error) {
	if e.Kind == "" {
		return nil, e.refuseAutoDelete(ctx, on, errInvalidConfig)
	}
	err = e.send(ctx, on, declare.DurableExchangeRequest(e.Name, e.Kind))
	argument, _, got, differs := declare.ParseDifference(err)
	err = declare.WrapError("declare exchange "+e.Name, err)
	switch {
	case argument == "type":
		return nil, fmt.Errorf("%w: exchange %s has %s, but a binding names the kind %q: correct the kind, or omit it",
			errInvalidConfig, e.Name, describeKind(got), e.Kind)
	case differs || errors.Is(err, session.ErrRefusalLost):
		return nil, e.refuseAutoDelete(ctx, on, errInvalidConfig)
	case isAccessRefused(err):
		return fmt.Errorf("%w; the user needs configure permission for that exchange", err), nil
	}
	return nil, err
}

// describeKind takes "" for a type that the broker has cut from its error.
func describeKind(kind string) string {
	if kind == "" {
		return "another type"
	}
	return fmt.Sprintf("the type %q", kind)
}

// refuseAutoDelete returns an error if a binding from the exchange could damage the broker. A
// [route.Guard] is no remedy here. It needs write permission, and it would match messages of a
// fanout or headers exchange, which then miss their alternate exchange.
func (e Exchange) refuseAutoDelete(ctx context.Context, on *session.Session, errInvalidConfig error) error {
	if !version.MayBreakExchanges(on.Version()) || strings.HasPrefix(e.Name, "amq.") {
		return nil
	}
	autoDelete, err := declare.IsAutoDelete(ctx, on, e.Name)
	if !autoDelete {
		return err
	}
	return fmt.Errorf("%w: exchange %s is auto-delete, and a binding to such an exchange can damage the virtual host on RabbitMQ %s: "+
		"upgrade to 4.3.9 or 4.4.2, or use an exchange that is not auto-delete (%s)",
		errInvalidConfig, e.Name, cmp.Or(on.Version(), "of an unknown version"), session.BrokenExchangeGuide)
}

// Bind makes a queue's bindings to the exchange.
func (e Exchange) Bind(ctx context.Context, on *session.Session, queue string) error {
	var requests []session.Request
	for _, binding := range e.Bindings {
		requests = append(requests, func(ch *amqp.Channel, noWait bool) error {
			return ch.QueueBind(queue, binding.Key, e.Name, noWait, binding.Arguments)
		})
	}
	err := declare.WrapError("bind queue "+queue+" to exchange "+e.Name, e.send(ctx, on, requests...))
	switch {
	case isExchangeMissing(err):
		return e.missing(errNoExchange)
	case isAccessRefused(err):
		return fmt.Errorf("%w; the user needs read permission for that exchange, and its topic permissions must allow the keys", err)
	}
	return err
}

func (e Exchange) lookFor(ctx context.Context, on *session.Session) error {
	return e.send(ctx, on, declare.ExchangeExistsRequest(e.Name))
}

// missing returns the error that says that the exchange is missing.
func (e Exchange) missing(advice error) error {
	return fmt.Errorf("%w: exchange %s; %w", session.ErrMissing, e.Name, advice)
}

// send sends requests whose refusal can name the exchange, the virtual host and one key.
// A long refusal can close the connection; see [session.Session.DoForQueue].
func (e Exchange) send(ctx context.Context, on *session.Session, requests ...session.Request) error {
	names := e.Name + on.VHost()
	isUnsafe := func(binding ExchangeBinding) bool { return session.IsUnsafeName(names + binding.Key) }
	if i := slices.IndexFunc(e.Bindings, isUnsafe); i >= 0 {
		names += e.Bindings[i].Key
	}
	return on.PipelineForQueue(ctx, names, requests...)
}

// isExchangeMissing tells a missing exchange from a missing queue. Only the refusal of a very long
// name can get lost, and a missing exchange is then the likeliest reason.
func isExchangeMissing(err error) bool {
	refused, ok := errors.AsType[*amqp.Error](err)
	saysMissing := ok && strings.HasPrefix(refused.Reason, "NOT_FOUND - no exchange ")
	return saysMissing || errors.Is(err, session.ErrRefusalLost) || errors.Is(err, errNoExchange)
}

func isAccessRefused(err error) bool {
	return errors.Is(session.Explain(err), session.ErrAccessRefused)
}

// needsUser reports whether an error of buildExchange lasts until the user changes something. The
// subscriber reports the other errors, such as a lost connection or a missing queue.
func (b *Binder) needsUser(err error) bool {
	isRefused := session.Refused(err) && !errors.Is(err, session.ErrMissing)
	return isRefused || errors.Is(err, errAwaitsExchange) || errors.Is(err, b.config.ErrInvalidConfig)
}

// recordExchange stores the result of buildExchange. It logs when a problem begins, changes or
// ends.
func (b *Binder) recordExchange(i int, err error) {
	b.mu.Lock()
	before := b.exchanges[i].problem
	b.exchanges[i].bound = err == nil
	if err == nil || b.needsUser(err) {
		b.exchanges[i].problem = err
	}
	problem := b.exchanges[i].problem
	allBound := !slices.ContainsFunc(b.exchanges, func(s exchangeState) bool { return !s.bound })
	b.mu.Unlock()

	attributes := []any{"queue", b.queue.Name, "exchange", b.config.Exchanges[i].Name}
	switch {
	case problem == nil && before != nil:
		b.config.Logger.Info("ladder: queue is now bound to the exchange", attributes...)
	case fmt.Sprint(problem) != fmt.Sprint(before):
		attributes = append(attributes, "error", problem)
		b.config.Logger.Error("ladder: cannot bind the queue to an exchange, and keeps trying", b.config.Hints.Attributes(problem, attributes...)...)
	}
	if allBound {
		b.closeExchangesBound()
	}
}
