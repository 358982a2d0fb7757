package ops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file binds consumers' queues to users' exchanges; see ConsumerObjects.Bindings.

func allBindings(consumers []ConsumerObjects) (bindings []ladder.ExchangeBinding) {
	for _, c := range consumers {
		bindings = append(bindings, c.Bindings...)
	}
	return bindings
}

// exchangeKinds maps the exchanges of bindings to their kinds. The kind is "" if no binding names
// one.
type exchangeKinds map[string]string

func (k exchangeKinds) names() []string { return slices.Sorted(maps.Keys(k)) }

// checkBindings validates bindings, and returns their exchanges.
func checkBindings(l *ladder.Ladder, bindings []ladder.ExchangeBinding) (exchangeKinds, error) {
	kinds := exchangeKinds{}
	for _, b := range bindings {
		if err := checkBinding(l, b); err != nil {
			return nil, invalidBinding(b.Exchange, err)
		}
		switch earlier := kinds[b.Exchange]; {
		case earlier == "":
			kinds[b.Exchange] = b.Kind
		case b.Kind != "" && b.Kind != earlier:
			return nil, invalidBinding(b.Exchange, fmt.Errorf("kind %q: another binding names the kind %q", b.Kind, earlier))
		}
	}
	return kinds, nil
}

func invalidBinding(exchange string, reason error) error {
	return fmt.Errorf("%w: binding to exchange %.100q: %w", ladder.ErrInvalidConfig, exchange, reason)
}

const shortStringRule = "must be valid UTF-8 of at most 255 bytes"

func isShortString(text string) bool { return len(text) <= math.MaxUint8 && utf8.ValidString(text) }

func checkBinding(l *ladder.Ladder, b ladder.ExchangeBinding) error {
	switch {
	case b.Exchange == "" || b.Exchange == "amq.default":
		return errors.New("RabbitMQ allows no binding to the default exchange: name an exchange of yours")
	case !isShortString(b.Exchange) || strings.ContainsFunc(b.Exchange, unicode.IsControl):
		return errors.New("the name " + shortStringRule + ", without control characters")
	case isLadderExchange(l, b.Exchange):
		return errors.New("the exchange must not belong to the ladder: bind the queue to a destination instead")
	case b.Kind != "" && !isExchangeKind(b.Kind):
		return fmt.Errorf(`kind %.100q: must be direct, fanout, topic or headers, or a plugin's kind, which begins with "x-"`, b.Kind)
	case !isShortString(b.Key):
		return fmt.Errorf("key %.100q: %s", b.Key, shortStringRule)
	}
	for _, name := range slices.Sorted(maps.Keys(b.Arguments)) {
		if err := checkBindingArgument(name, b.Arguments[name]); err != nil {
			return fmt.Errorf("argument %.100q: %w", name, err)
		}
	}
	return nil
}

func isLadderExchange(l *ladder.Ladder, name string) bool {
	hasName := func(e ladder.Exchange) bool { return e.Name == name }
	return strings.HasPrefix(name, l.String()+".") ||
		strings.HasPrefix(name, "~"+l.String()+".") || // see forkPattern
		slices.ContainsFunc(broker.TopologyWithParking(l).Exchanges, hasName)
}

func isExchangeKind(kind string) bool {
	builtIn := []string{amqp.ExchangeDirect, amqp.ExchangeFanout, amqp.ExchangeTopic, amqp.ExchangeHeaders}
	isFromPlugin := strings.HasPrefix(kind, "x-") && isShortString(kind)
	return isFromPlugin || slices.Contains(builtIn, kind)
}

// checkBindingArgument accepts only the values that keep their type in a definitions file.
func checkBindingArgument(name string, value any) error {
	if !isShortString(name) {
		return errors.New("the name " + shortStringRule)
	}
	isValid := false
	switch v := value.(type) {
	case bool, int, int64:
		isValid = true
	case string:
		isValid = utf8.ValidString(v)
	case float64:
		isValid = !math.IsNaN(v) && !math.IsInf(v, 0)
	}
	if !isValid {
		return fmt.Errorf("must be a string, a number or a boolean, not the %T %.100v", value, value)
	}
	if name == "x-match" && !slices.Contains([]any{"all", "any", "all-with-x", "any-with-x"}, value) {
		return fmt.Errorf("must be all, any, all-with-x or any-with-x, not %.100q", fmt.Sprint(value))
	}
	return nil
}

// argumentsForAMQP widens each int, which amqp091-go would truncate to 32 bits.
func argumentsForAMQP(arguments map[string]any) amqp.Table {
	table := maps.Clone(arguments)
	for name, value := range table {
		if number, ok := value.(int); ok {
			table[name] = int64(number)
		}
	}
	return table
}

// argumentsForJSON gives each whole float64 a fraction, or RabbitMQ would import an integer.
func argumentsForJSON(arguments map[string]any) map[string]any {
	object := orEmpty(maps.Clone(arguments))
	for name, value := range object {
		if number, ok := value.(float64); ok && number == math.Trunc(number) {
			object[name] = json.Number(strconv.FormatFloat(number, 'f', 1, 64))
		}
	}
	return object
}

// prepareExchanges declares the missing exchanges. It declares none if one of them has no kind, or
// if an existing one is unsafe to bind.
func (o *Operator) prepareExchanges(ctx context.Context, s *session.Session, kinds exchangeKinds) error {
	var missing []string
	for _, name := range kinds.names() {
		err := s.PipelineForQueue(ctx, name, declare.ExchangeExistsRequest(name))
		switch {
		case err == nil:
			if err := o.checkSafeToBind(ctx, s, name, kinds[name]); err != nil {
				return err
			}
		case broker.IsNotFound(err) && kinds[name] != "":
			missing = append(missing, name)
		case broker.IsNotFound(err):
			return fmt.Errorf("%w: exchange %q does not exist: check the name, declare that exchange first, or name its kind in the binding",
				ladder.ErrTopologyMissing, name)
		case errors.Is(session.Explain(err), ladder.ErrAccessRefused):
			// RabbitMQ 4.3.0 answers only with configure permission, which a binding does not need.
		default:
			return broker.WrapError(ctx, "look for exchange "+name, err)
		}
	}
	for _, name := range missing {
		err := s.PipelineForQueue(ctx, name, declareExchangeRequest(name, kinds[name]))
		if refused, ok := errors.AsType[*amqp.Error](err); ok && unknownKindPattern.MatchString(refused.Reason) {
			return invalidBinding(name, fmt.Errorf("the broker has no kind %q: check the spelling, or enable its plugin", kinds[name]))
		}
		if err != nil {
			return broker.WrapError(ctx, "declare exchange "+name, err)
		}
	}
	return nil
}

// unknownKindPattern matches RabbitMQ's errors for an exchange type that it lacks.
var unknownKindPattern = regexp.MustCompile(`^\w+ - (unknown|invalid) exchange type `)

func declareExchangeRequest(name, kind string) session.Request {
	return func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclare(name, kind, true, false, false, noWait, nil)
	}
}

// checkSafeToBind returns an error if a binding could break an existing exchange; see
// version.MayBreakExchanges.
//
// A route.Guard does not suit a user's exchange. It can take messages from the alternate exchange,
// and from the queues of a plugin's exchange that picks only one binding.
func (o *Operator) checkSafeToBind(ctx context.Context, s *session.Session, name, kind string) error {
	if !version.MayBreakExchanges(s.Version()) || strings.HasPrefix(name, "amq.") {
		return nil
	}
	// The broker refuses this declaration if the exchange is auto-delete.
	if kind != "" && s.PipelineForQueue(ctx, name, declareExchangeRequest(name, kind)) == nil {
		return nil
	}
	danger := fmt.Sprintf("binding such an exchange can damage the virtual host on RabbitMQ %s (%s)", s.Version(), session.BrokenExchangeGuide)
	if o.client.Management == nil {
		return invalidBinding(name, fmt.Errorf("the exchange may be auto-delete, and %s: set the management URL for a check", danger))
	}
	exchange, err := o.client.Management.Exchange(ctx, o.client.VHost, name)
	if err != nil {
		return fmt.Errorf("ladder: check whether exchange %s is auto-delete: %w", name, err)
	}
	if exchange.AutoDelete {
		return invalidBinding(name, fmt.Errorf("the exchange is auto-delete, and %s: use another exchange, or upgrade RabbitMQ", danger))
	}
	return nil
}

func bindToExchanges(ctx context.Context, s *session.Session, c ConsumerObjects) error {
	for _, b := range c.Bindings {
		err := s.DoForQueue(ctx, c.Queue, func(ch *amqp.Channel) error {
			return ch.QueueBind(c.Queue, b.Key, b.Exchange, false, argumentsForAMQP(b.Arguments))
		})
		if err != nil {
			return broker.WrapError(ctx, "bind queue "+c.Queue+" to exchange "+b.Exchange, session.Explain(err))
		}
	}
	return nil
}
