package ops

import (
	"encoding/json"

	"github.com/rabbitladder/ladder"
)

// Definitions returns a RabbitMQ definitions file, in JSON, that declares the ladder and the
// objects of its passive consumers. Use it where programs may not declare. It declares the same
// objects as [ladder.Ladder.Declare], and importing it again changes nothing. The same arguments
// always return the same bytes.
//
// The error wraps [ladder.ErrInvalidDestination] or [ladder.ErrInvalidConfig].
func Definitions(l *ladder.Ladder, config DefinitionsConfig) ([]byte, error) {
	var d definitions
	t := l.Topology()
	if config.Parking && !formatOf(l).parks {
		t = withParking(l)
		d.Policies = []ParkingPolicy{parkingPolicy(l, config.VHost)}
	}
	if config.Holding {
		holding := l.Holding()
		t.Exchanges = append(t.Exchanges, holding.Exchanges...)
		t.Queues = append(t.Queues, holding.Queues...)
		t.Bindings = append(t.Bindings, holding.Bindings...)
	}
	for _, e := range t.Exchanges {
		d.Exchanges = append(d.Exchanges, definedExchange{Name: e.Name, VHost: config.VHost, Type: e.Kind, Durable: true, Internal: e.Internal, Arguments: orEmpty(e.Arguments)})
	}
	queue := func(name string, arguments map[string]any) {
		d.Queues = append(d.Queues, definedQueue{Name: name, VHost: config.VHost, Durable: true, Arguments: arguments})
	}
	bind := func(b ladder.Binding) {
		d.Bindings = append(d.Bindings, definedBinding{
			Source: b.Source, VHost: config.VHost, Destination: b.Destination, DestinationType: string(b.Target), RoutingKey: b.Key, Arguments: map[string]any{},
		})
	}
	for _, q := range t.Queues {
		queue(q.Name, q.Arguments)
	}
	for _, b := range t.Bindings {
		bind(b)
	}
	for _, c := range config.Consumers {
		queues, bindings, err := c.queuesAndBindings(l)
		if err != nil {
			return nil, err
		}
		for _, q := range queues {
			queue(q.Name, q.Arguments)
		}
		for _, b := range bindings {
			bind(b)
		}
	}
	text, err := json.MarshalIndent(d, "", "  ")
	return append(text, '\n'), err
}

// DefinitionsConfig configures [Definitions].
type DefinitionsConfig struct {
	// VHost is the virtual host of the objects. The definitions do not create it. It is required
	// for `rabbitmqctl import_definitions`. Leave it empty for the management API's
	// /api/definitions/VHOST.
	VHost string
	// Parking adds a parking queue to a ladder of another format ([ladder.Config].Format); see
	// [ParkingPolicy]. It has no effect on ladders of this library's own format, which always have
	// one. Defaults to false.
	Parking bool
	// Consumers are the queues and bindings of passive consumers. Defaults to none.
	Consumers []ConsumerObjects
	// Holding adds the objects of [ladder.Ladder.Holding], for RabbitMQ 4.4 and later. Without
	// them, passive publishers use the levels. Defaults to false.
	Holding bool
}

// definitions is a definitions file, as RabbitMQ reads it.
type definitions struct {
	Policies  []ParkingPolicy   `json:"policies,omitempty"`
	Exchanges []definedExchange `json:"exchanges"`
	Queues    []definedQueue    `json:"queues"`
	Bindings  []definedBinding  `json:"bindings"`
}

type definedExchange struct {
	Name       string         `json:"name"`
	VHost      string         `json:"vhost,omitempty"`
	Type       string         `json:"type"`
	Durable    bool           `json:"durable"`
	AutoDelete bool           `json:"auto_delete"`
	Internal   bool           `json:"internal"`
	Arguments  map[string]any `json:"arguments"`
}

type definedQueue struct {
	Name       string         `json:"name"`
	VHost      string         `json:"vhost,omitempty"`
	Durable    bool           `json:"durable"`
	AutoDelete bool           `json:"auto_delete"`
	Arguments  map[string]any `json:"arguments"`
}

type definedBinding struct {
	Source          string         `json:"source"`
	VHost           string         `json:"vhost,omitempty"`
	Destination     string         `json:"destination"`
	DestinationType string         `json:"destination_type"`
	RoutingKey      string         `json:"routing_key"`
	Arguments       map[string]any `json:"arguments"`
}

func orEmpty(m map[string]any) map[string]any {
	if m == nil {
		return map[string]any{}
	}
	return m
}
