package main

import (
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/route"
)

const (
	destination  = "bench.message"
	sinkName     = "bench.sink"
	argQueueType = "x-queue-type"
	// levelsOnly is the MaxHoldingDelay of scenarios that measure the levels with a Publisher. On
	// RabbitMQ 4.4, the default would move their short delays to holding queues during the run.
	levelsOnly = -time.Second
)

// A system is a way to delay messages: its objects on the broker, and the route of a message into
// them.
type system struct {
	name      string
	ours      bool
	keyAsCC   bool // the key from route goes into the header CC, as for a user's exchange
	mandatory bool // the sender asks the broker to return a message that it cannot route
	topology  ladder.Topology
	// queues are the queues that receive the messages. Without any, the sink does.
	queues []string
	// route returns the exchange and the routing key for a delay.
	route func(time.Duration) (exchange, key string, err error)
	// routeTo is like route, for one of the queues. Only systems with queues have it.
	routeTo func(delay time.Duration, queue string) (exchange, key string, err error)
	// stamp adds to a message what the system needs besides the routing key. It can be nil.
	stamp func(msg *amqp.Publishing, due time.Time, delay time.Duration)
}

// message returns a stamped message for the system.
func (s *system) message(delay time.Duration, n uint32) amqp.Publishing {
	due := time.Now().Add(delay)
	msg := stamped(due, n)
	if s.stamp != nil {
		s.stamp(&msg, due, delay)
	}
	return msg
}

// deliverTo declares a quorum queue for each name, and lets the messages take turns among them.
// The caller binds the queues and sets routeTo.
func (s *system) deliverTo(queues []string) {
	s.queues = queues
	for _, name := range queues {
		q := sinkQueue(ladder.Quorum)
		q.Name = name
		s.topology.Queues = append(s.topology.Queues, q)
	}
	var turn atomic.Int64
	s.route = func(d time.Duration) (exchange, key string, err error) {
		return s.routeTo(d, queues[turn.Add(1)%int64(len(queues))])
	}
}

// add adds objects to the system.
func (s *system) add(t ladder.Topology) {
	s.topology.Exchanges = append(s.topology.Exchanges, t.Exchanges...)
	s.topology.Queues = append(s.topology.Queues, t.Queues...)
	s.topology.Bindings = append(s.topology.Bindings, t.Bindings...)
}

// receivers returns the queues in which the system's messages end.
func (s *system) receivers() []string {
	if len(s.queues) == 0 {
		return []string{sinkName}
	}
	return s.queues
}

// ladderSystem returns a ladder of this library with the sink bound as a consumer binds its queue.
func ladderSystem(name string, config ladder.Config) (*system, error) {
	return servicesSystem(name, config, 1)
}

// servicesSystem returns a ladder whose messages take turns among the destinations and entry queues
// of several services. All of them end in the sink, so that only the route differs from that of
// other systems. Without services or entry queues, the sink is bound directly.
func servicesSystem(name string, config ladder.Config, services int) (*system, error) {
	l, err := ladder.New(config)
	if err != nil {
		return nil, err
	}
	s := &system{name: name, ours: true, topology: l.Topology()}
	s.topology.Queues = append(s.topology.Queues, sinkQueue(l.Config().QueueType))
	destinations := []string{destination}
	for i := 1; i < services; i++ {
		destinations = append(destinations, destination+"-"+strconv.Itoa(i))
	}
	facts := route.Facts{Kind: route.Permanent}
	facts.Refused.Entry = services == 0 || l.EntryQueue(sinkName) == ""
	for _, to := range destinations {
		if err := s.addService(l, facts, to, sinkName); err != nil {
			return nil, err
		}
	}
	var turn atomic.Int64
	s.route = func(d time.Duration) (exchange, key string, err error) {
		r, err := l.Route(d, destinations[turn.Add(1)%int64(len(destinations))])
		return r.Exchange, r.Key, err
	}
	return s, nil
}

// queuesSystem returns a ladder whose messages take turns among queues. Each queue has the name of
// its destination, and the route that a consumer sets up.
func queuesSystem(name string, l *ladder.Ladder, queues []string) (*system, error) {
	s := &system{name: name, ours: true, topology: l.Topology()}
	s.deliverTo(queues)
	for _, queue := range queues {
		if err := s.addService(l, route.Facts{Kind: route.Permanent}, queue, queue); err != nil {
			return nil, err
		}
	}
	s.routeTo = func(d time.Duration, queue string) (exchange, key string, err error) {
		r, err := l.Route(d, queue)
		return r.Exchange, r.Key, err
	}
	return s, nil
}

// addService adds the route of a queue that has the name of its destination. The route ends in
// receiver, which can be another queue.
func (s *system) addService(l *ladder.Ladder, facts route.Facts, to, receiver string) error {
	key, err := l.BindingKey(to)
	if err != nil {
		return err
	}
	target := inside.Of(l).Routes(l).To(to)
	plan := target.Plan(facts, []string{key})
	t := topologyOf(slices.Concat(target.Objects(plan.Route), plan.Keys[0]))
	for i, b := range t.Bindings {
		if b.Destination == to {
			t.Bindings[i].Destination = receiver
		}
	}
	s.add(t)
	return nil
}

// topologyOf returns the objects that steps declare.
func topologyOf(steps route.Objects) (t ladder.Topology) {
	for _, e := range steps.Exchanges() {
		t.Exchanges = append(t.Exchanges, ladder.Exchange{Name: e.Name, Kind: e.Kind, Internal: true, Arguments: e.Arguments()})
	}
	for _, q := range steps.Queues() {
		t.Queues = append(t.Queues, ladder.Queue{Name: q.Name, Arguments: q.Arguments()})
	}
	for _, b := range steps.Bindings() {
		target := ladder.ToQueue
		if b.ToExchange {
			target = ladder.ToExchange
		}
		t.Bindings = append(t.Bindings, ladder.Binding{Source: b.Source, Destination: b.Destination, Target: target, Key: b.Key})
	}
	return t
}

// otherLevels is the number of levels of NServiceBus's and Kombu's ladders.
const otherLevels = 28

// nserviceBus returns a copy of version 2 of the ladder of NServiceBus.RabbitMQ: 28 levels in a
// chain without alternate exchanges. Messages enter at their highest bit. The original has a unit
// of one second.
func nserviceBus(unit time.Duration, queueType ladder.QueueType) *system {
	t := chain(nserviceBusLevel, nserviceBusDelivery, unit, queueType)
	t.Queues = append(t.Queues, sinkQueue(queueType))
	t.Bindings = append(t.Bindings, nserviceBusBinding(sinkName, destination))
	return &system{name: "NServiceBus copy", topology: t, route: func(d time.Duration) (exchange, key string, err error) {
		return nserviceBusRoute(ceiling(d, unit), destination)
	}}
}

// nserviceBusTo is like nserviceBus, but its messages take turns among quorum queues.
func nserviceBusTo(name string, unit time.Duration, queues []string) *system {
	s := &system{name: name, topology: chain(nserviceBusLevel, nserviceBusDelivery, unit, ladder.Quorum)}
	s.deliverTo(queues)
	for _, queue := range queues {
		s.topology.Bindings = append(s.topology.Bindings, nserviceBusBinding(queue, queue))
	}
	s.routeTo = func(d time.Duration, queue string) (exchange, key string, err error) {
		return nserviceBusRoute(ceiling(d, unit), queue)
	}
	return s
}

const nserviceBusDelivery = "nsb.v2.delay-delivery"

func nserviceBusLevel(level int) string { return fmt.Sprintf("nsb.v2.delay-level-%02d", level) }

func nserviceBusBinding(queue, to string) ladder.Binding {
	return ladder.Binding{Source: nserviceBusDelivery, Destination: queue, Target: ladder.ToQueue, Key: "#." + to}
}

func nserviceBusRoute(units uint64, to string) (exchange, key string, err error) {
	top := max(bits.Len64(units)-1, 0)
	return nserviceBusLevel(top), prefix(units) + to, nil
}

// kombu returns a copy of the ladder of Celery and Kombu. It differs from that of NServiceBus in
// two ways: messages always enter at the top, and there is a user's exchange between the delivery
// exchange and the queue.
func kombu(unit time.Duration, queueType ladder.QueueType) *system {
	name := func(level int) string { return "celery_delayed_" + strconv.Itoa(level) }
	const (
		delivery = "celery_delayed_delivery"
		users    = "bench.users"
	)
	t := chain(name, delivery, unit, queueType)
	t.Exchanges = append(t.Exchanges, ladder.Exchange{Name: users, Kind: amqp.ExchangeTopic})
	t.Queues = append(t.Queues, sinkQueue(queueType))
	t.Bindings = append(
		t.Bindings,
		ladder.Binding{Source: delivery, Destination: users, Target: ladder.ToExchange, Key: "#." + destination},
		ladder.Binding{Source: users, Destination: sinkName, Target: ladder.ToQueue, Key: "#." + destination},
	)
	return &system{name: "Kombu copy", topology: t, route: func(d time.Duration) (exchange, key string, err error) {
		return name(otherLevels - 1), prefix(ceiling(d, unit)) + destination, nil
	}}
}

// chain returns the part that the ladders of NServiceBus and Kombu share.
func chain(name func(level int) string, delivery string, unit time.Duration, queueType ladder.QueueType) ladder.Topology {
	t := ladder.Topology{Exchanges: []ladder.Exchange{{Name: delivery, Kind: amqp.ExchangeTopic}}}
	below := delivery
	for level := range otherLevels {
		arguments := map[string]any{
			argQueueType:             string(queueType),
			"x-message-ttl":          unit.Milliseconds() << level,
			"x-dead-letter-exchange": below,
			"x-overflow":             "reject-publish",
		}
		if queueType == ladder.Quorum {
			arguments["x-dead-letter-strategy"] = "at-least-once"
		}
		stars := strings.Repeat("*.", otherLevels-1-level)
		t.Exchanges = append(t.Exchanges, ladder.Exchange{Name: name(level), Kind: amqp.ExchangeTopic})
		t.Queues = append(t.Queues, ladder.Queue{Name: name(level), Arguments: arguments})
		t.Bindings = append(
			t.Bindings,
			ladder.Binding{Source: name(level), Destination: name(level), Target: ladder.ToQueue, Key: stars + "1.#"},
			ladder.Binding{Source: name(level), Destination: below, Target: ladder.ToExchange, Key: stars + "0.#"},
		)
		below = name(level)
	}
	return t
}

// prefix encodes units as the first words of a routing key.
func prefix(units uint64) string {
	var b strings.Builder
	for level := otherLevels - 1; level >= 0; level-- {
		b.WriteString(strconv.FormatUint(units>>level&1, 10) + ".")
	}
	return b.String()
}

func ceiling(d, unit time.Duration) uint64 { return uint64((d + unit - 1) / unit) }

// ttlQueues is the baseline for lateness: one queue per delay, which dead-letters to the sink
// through the default exchange. Each message has one hop.
func ttlQueues(delays []time.Duration, queueType ladder.QueueType) *system {
	name := func(d time.Duration) string { return "bench.ttl." + d.String() }
	t := ladder.Topology{Queues: []ladder.Queue{sinkQueue(queueType)}}
	for _, d := range delays {
		arguments := map[string]any{
			argQueueType: string(queueType), "x-message-ttl": d.Milliseconds(),
			"x-dead-letter-exchange": "", "x-dead-letter-routing-key": sinkName, "x-overflow": "reject-publish",
		}
		if queueType == ladder.Quorum {
			arguments["x-dead-letter-strategy"] = "at-least-once"
		}
		t.Queues = append(t.Queues, ladder.Queue{Name: name(d), Arguments: arguments})
	}
	return &system{name: "a TTL queue per delay", topology: t, route: func(d time.Duration) (exchange, key string, err error) {
		return "", name(d), nil
	}}
}

func sinkQueue(queueType ladder.QueueType) ladder.Queue {
	return ladder.Queue{Name: sinkName, Arguments: map[string]any{argQueueType: string(queueType)}}
}

// declare declares all objects of a system.
func (s *system) declare(ch *amqp.Channel) error {
	for _, e := range s.topology.Exchanges {
		if err := ch.ExchangeDeclare(e.Name, e.Kind, true, false, e.Internal, false, e.Arguments); err != nil {
			return fmt.Errorf("exchange %s: %w", e.Name, err)
		}
	}
	for _, q := range s.topology.Queues {
		if _, err := ch.QueueDeclare(q.Name, true, false, false, false, q.Arguments); err != nil {
			return fmt.Errorf("queue %s: %w", q.Name, err)
		}
	}
	for _, b := range s.topology.Bindings {
		bind := ch.QueueBind
		if b.Target == ladder.ToExchange {
			bind = func(name, key, exchange string, noWait bool, args amqp.Table) error {
				return ch.ExchangeBind(name, key, exchange, noWait, args)
			}
		}
		if err := bind(b.Destination, b.Key, b.Source, false, nil); err != nil {
			return fmt.Errorf("binding of %s to %s: %w", b.Destination, b.Source, err)
		}
	}
	return nil
}

// remove deletes all objects of a system and their messages. It deletes the exchanges first, so
// that no message moves when the queues are deleted: otherwise RabbitMQ 4.3 can stop at-least-once
// dead-lettering on the whole node.
func (s *system) remove(ch *amqp.Channel) error {
	for _, e := range s.topology.Exchanges {
		if err := ch.ExchangeDelete(e.Name, false, false); err != nil {
			return fmt.Errorf("deleting exchange %s: %w", e.Name, err)
		}
	}
	time.Sleep(time.Second)
	for _, q := range s.topology.Queues {
		if _, err := ch.QueueDelete(q.Name, false, false, false); err != nil {
			return fmt.Errorf("deleting queue %s: %w", q.Name, err)
		}
	}
	return nil
}
