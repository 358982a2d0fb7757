package laddertest

import (
	"reflect"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/table"
)

// An exchangeBinding binds a queue to one of the user's exchanges.
type exchangeBinding struct {
	exchange, key string
	arguments     amqp.Table
	matchesAll    bool // whatever the exchange's type is
}

// BindExchange declares a queue if it does not exist, and binds it to an exchange of yours; see
// [ladder.PublisherConfig].Exchange. Use it for a binding that is not in a consumer's Bindings. The
// exchange needs no declaration, and routes as described at [Broker.Consume]. Without bindingKeys,
// the queue gets all messages, as from a fanout exchange. A message that matches no binding when it
// is due is dropped, not parked. An invalid exchange name fails the test.
func (b *Broker) BindExchange(queue, exchange string, bindingKeys ...string) {
	b.t.Helper()
	if err := inside.Of(b.ladder).CheckExchange(b.ladder, exchange); err != nil {
		b.t.Fatal(err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.routeDue()
	q := b.declareQueue(queue)
	if len(bindingKeys) == 0 {
		q.bindings = append(q.bindings, exchangeBinding{exchange: exchange, matchesAll: true})
	}
	for _, key := range bindingKeys {
		q.bindings = append(q.bindings, exchangeBinding{exchange: exchange, key: key})
	}
}

// addBinding makes one of a consumer's Bindings.
func (b *Broker) addBinding(q *queue, binding ladder.ExchangeBinding) {
	b.t.Helper()
	if binding.Kind != "" {
		if kind := b.kinds[binding.Exchange]; kind != "" && kind != binding.Kind {
			b.t.Fatalf("laddertest: Consume(%q): exchange %s has the type %q, but Kind is %q", q.name, binding.Exchange, kind, binding.Kind)
		}
		b.kinds[binding.Exchange] = binding.Kind
	}
	q.bindings = append(q.bindings, exchangeBinding{
		exchange:  binding.Exchange,
		key:       binding.Key,
		arguments: decodedHeaders(binding.Arguments),
	})
}

// matches reports whether the binding routes a message, whose exchange has the given type or "".
func (e exchangeBinding) matches(kind string, m *message) bool {
	switch {
	case e.exchange != m.toExchange:
		return false
	case e.matchesAll, kind == amqp.ExchangeFanout:
		return true
	case kind == amqp.ExchangeDirect:
		return e.key == m.key
	case kind == amqp.ExchangeHeaders:
		return e.matchesHeaders(decodedHeaders(m.publishing.Headers))
	}
	// The comparison is for the empty binding key, which matches the empty routing key.
	return e.key == m.key || pattern.Matches(e.key, m.key)
}

// matchesHeaders follows the rules of a headers exchange. An argument without a value asks only for
// the header's presence.
func (e exchangeBinding) matchesHeaders(headers amqp.Table) bool {
	mode, _ := e.arguments["x-match"].(string)
	mode, withX := strings.CutSuffix(mode, "-with-x")
	var matched, missed int
	for name, want := range e.arguments {
		isSkipped := strings.HasPrefix(name, "x-") && !withX
		got, isPresent := headers[name]
		isEqual := want == nil || reflect.DeepEqual(erlangValue(want), erlangValue(got))
		switch {
		case isSkipped, name == "x-match":
		case isPresent && isEqual:
			matched++
		default:
			missed++
		}
	}
	if mode == "any" {
		return matched > 0
	}
	return missed == 0
}

// erlangValue removes the differences between types that RabbitMQ ignores when it compares values.
func erlangValue(value any) any {
	if n, ok := table.Integer(value); ok {
		return n
	}
	if bytes, ok := value.([]byte); ok {
		return string(bytes)
	}
	return value
}
