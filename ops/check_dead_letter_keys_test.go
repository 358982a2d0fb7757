package ops

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestDestinationsOfAnExchangeLoseNoKeyInItsNamesake(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	for kind, findings := range map[string]int{"queue": 1, "exchange": 0} {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		d.snapshot.Bindings[l.DeliveryExchange()] = []management.Binding{{Destination: "shop", DestinationType: kind, Key: "*.*.*.order"}}
		d.snapshot.DeadLetterRoutes = snapshot.DeadLetterRoutes{
			Queues: map[string]snapshot.DeadLetteringQueue{"shop": {Exchange: "dead"}},
			Exchanges: map[string]snapshot.DeadLetterExchange{"dead": {
				Exchange: management.Exchange{Name: "dead", Type: "direct"},
				Bindings: []management.Binding{{Destination: "dead", DestinationType: "queue", Key: "shop"}},
			}},
		}
		d.checkDeadLetterKeys()
		assert.Len(t, d.findings, findings, kind)
	}
}

func TestWhichDestinationsReachADeadLetterQueue(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	for _, c := range []struct {
		destination, kind, binding string
		isLost                     bool
	}{
		{"order.paid", "direct", "order.paid", false},
		{"order.paid", "direct", "order.*", true},
		{"order.paid", "topic", "order.*", false},
		{"order.paid", "topic", "invoice.*", true},
		{"order.1", "topic", "order.*", true},
		{"order.1", "topic", "#.order.*", false},
	} {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		d.snapshot.Bindings[l.DeliveryExchange()] = []management.Binding{{Destination: "shop", DestinationType: "queue", Key: "*.*.*." + c.destination}}
		d.snapshot.DeadLetterRoutes = snapshot.DeadLetterRoutes{
			Queues: map[string]snapshot.DeadLetteringQueue{"shop": {Exchange: "dead"}},
			Exchanges: map[string]snapshot.DeadLetterExchange{"dead": {
				Exchange: management.Exchange{Name: "dead", Type: c.kind},
				Bindings: []management.Binding{{Destination: "dead", DestinationType: "queue", Key: c.binding}},
			}},
		}
		d.checkDeadLetterKeys()
		assert.Equal(t, c.isLost, len(d.findings) > 0, "%+v", c)
	}
}

func TestKeysOfASplitterAreNoOriginalKeys(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	d := &diagnosis{ladder: l, snapshot: snapshot.New()}
	reason := func(source string) string {
		return d.keyLossReason("shop", snapshot.DeadLetteringQueue{Bindings: []management.Binding{{Source: source, Key: "0.0.0.order"}}})
	}
	assert.NotEmpty(t, reason("events"))
	assert.Empty(t, reason(entry.Of("other.3x1s", "shop").Splitter()))
	assert.Empty(t, reason(entry.Of("other.3x1s", "shop").Presence()))
}

// The queues "audit" and "billing" get one destination, and dead-letter to the exchange "dead".
func TestWhichDeadLettersReachAnotherQueuesDeadLetterQueue(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	const separate = "billing:billing.dead audit:audit.dead"
	for name, c := range map[string]struct {
		destination, kind string
		bindings          string            // of "dead", as key:queue
		fixedKeys         map[string]string // by queue
		reported          []string
	}{
		"named after a queue":         {"billing", "direct", separate, nil, []string{"queue audit"}},
		"patterns":                    {"billing.due", "topic", "billing.#:billing.dead audit.#:audit.dead", nil, []string{"queue audit"}},
		"beside an archive":           {"billing", "topic", separate + " #:archive", nil, []string{"queue audit"}},
		"the other's fixed key":       {"paid", "direct", "paid:billing.dead audit:audit.dead", map[string]string{"billing": "paid"}, []string{"queue audit"}},
		"the other's only key":        {"paid", "direct", "paid:billing.dead audit:audit.dead", nil, []string{"queue audit"}},
		"bound to both":               {"paid", "direct", separate + " paid:billing.dead paid:audit.dead", nil, []string{"queue audit", "queue billing"}},
		"a fixed key":                 {"billing", "direct", separate, map[string]string{"audit": "audit"}, nil},
		"fanout":                      {"billing", "fanout", separate, nil, nil},
		"one queue with both keys":    {"billing", "direct", "billing:all audit:all", nil, nil},
		"one queue with one key":      {"billing", "direct", "billing:all", nil, nil},
		"one queue and an archive":    {"billing", "topic", "billing:all #:archive", nil, nil},
		"one queue for all keys":      {"billing", "topic", "#:all", nil, nil},
		"a queue for the destination": {"paid", "direct", separate + " paid:paid.dead", nil, nil},
		"a key that is not carried":   {"billing.due.in.may", "topic", "billing.#:billing.dead audit.#:audit.dead", nil, nil},
	} {
		s := snapshot.New()
		exchange := snapshot.DeadLetterExchange{Name: "dead", Type: c.kind}
		for binding := range strings.FieldsSeq(c.bindings) {
			key, queue, _ := strings.Cut(binding, ":")
			exchange.Bindings = append(exchange.Bindings, management.Binding{Destination: queue, DestinationType: "queue", Key: key})
		}
		s.DeadLetterRoutes.Exchanges = map[string]snapshot.DeadLetterExchange{"dead": exchange}
		s.DeadLetterRoutes.Queues = map[string]snapshot.DeadLetteringQueue{}
		for _, queue := range []string{"audit", "billing"} {
			binding := management.Binding{Destination: queue, DestinationType: "queue", Key: "*.*.*." + c.destination}
			s.Bindings[l.DeliveryExchange()] = append(s.Bindings[l.DeliveryExchange()], binding)
			s.Queue[queue] = management.Queue{Name: queue, Arguments: map[string]any{"x-dead-letter-exchange": "dead"}}
			if key, isFixed := c.fixedKeys[queue]; isFixed {
				s.Queue[queue].Arguments["x-dead-letter-routing-key"] = key
			} else {
				s.DeadLetterRoutes.Queues[queue] = snapshot.DeadLetteringQueue{Exchange: "dead"}
			}
		}
		d := &diagnosis{ladder: l, snapshot: s}
		d.checkDeadLetterKeys()
		var reported []string
		for _, f := range d.findings {
			if f.Code == DeadLetterMisrouted {
				reported = append(reported, f.Object)
			}
		}
		assert.ElementsMatch(t, c.reported, reported, name)
	}
}
