package ops

import (
	"fmt"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// This file checks the users' exchanges that get delayed messages; see Report.Exchanges.

// checkConnectedExchanges checks the way to each connected exchange, and reports the required
// exchanges that were never connected.
func (d *diagnosis) checkConnectedExchanges(required []string) {
	for _, exchange := range d.snapshot.Entries.Exchanges {
		d.checkExchangeObjects(exchange)
	}
	for _, exchange := range broker.MissingFrom(d.snapshot.Entries.Exchanges, required) {
		d.add(Error, BindingMissing, phrase.Exchange(exchange), "It is not connected to the ladder, so passive publishers cannot delay messages to it.", connectRemedy(exchange))
	}
}

func connectRemedy(exchange string) string {
	flag := suggest.Flag("--exchange", exchange)
	return "Once the exchange has all its bindings, run " + commandline.For("declare "+flag) + ", and then " + commandline.For("parking replay "+flag) + "."
}

// checkExchangeObjects finds missing objects and bindings between the ladder and a user's exchange.
func (d *diagnosis) checkExchangeObjects(exchange string) {
	s := d.snapshot
	const unused = " If it needs no more delayed messages, run `ladder clean`."
	remedy := connectRemedy(exchange)
	if _, exists := s.Exchange[exchange]; !exists {
		remedy = "Stop its publishers and relays, which would connect it before its queues are bound, and declare exchange " + exchange + ". " + remedy + unused
		d.add(Error, ExchangeMissing, phrase.Exchange(exchange), "It does not exist. Delayed messages for it are parked when they are due.", remedy)
	}
	for _, missing := range d.missingOf(broker.Internals.Routes(d.ladder).ToExchange(exchange)) {
		if b, _ := missing.(route.Bind); b.Destination == exchange {
			d.add(Error, BindingMissing, phrase.Exchange(exchange),
				"It is no longer bound to the ladder, probably because it was deleted and declared again. Delayed messages for it are parked when they are due.", remedy+unused)
		} else {
			d.addMissing(missing, "Messages for exchange "+exchange+" can be lost, stuck or parked.", remedy)
		}
	}
}

// checkSubscribers checks the users' exchanges, their sinks, and all objects that they route to.
func (d *diagnosis) checkSubscribers() {
	s := d.snapshot
	exchanges, queues := s.Reachable(s.Entries.Exchanges...)
	for _, name := range exchanges {
		d.checkRouting(s.Exchange[name])
	}
	for _, exchange := range s.Entries.Exchanges {
		queues = append(queues, entry.OfExchange(d.ladder.String(), exchange).Sink())
	}
	for _, name := range queues {
		if !d.checkedQueues[name] {
			d.checkedQueues[name] = true
			d.checkRunning(phrase.Queue(name), s.Queue[name], " While it is down, it can block all delayed messages for its exchange.")
		}
	}
}

// exchangeNotes returns lines for Report.Notes about connected exchanges and their subscribers.
// These are not findings, because deployments that accept the risks must pass [Operator.Verify].
func exchangeNotes(s *snapshot.Snapshot) (notes []string) {
	const see = " See docs/reference/exchanges.md#subscribers-that-come-and-go."
	dropsWhileDown := s.Broker.Nodes() > 1 && version.Before(s.Broker.Version, 4, 0, 0)
	for _, name := range s.Entries.Exchanges {
		e, exists := s.Exchange[name]
		permanent := e.Durable && !e.AutoDelete
		if exists && !permanent {
			notes = append(notes, "Exchange "+name+" is auto-delete or not durable. When RabbitMQ deletes it, its delayed messages are parked until it is connected again. "+
				"Make it permanent, or put a forwarding queue in front of it, which can lose messages."+see)
		}
		var temporary, classic []string
		_, subscribers := s.Reachable(name) // this ends at a forwarding queue
		for _, subscriber := range subscribers {
			q := s.Queue[subscriber] // it has no type if it was deleted during the inspection
			if q.Type != "" && s.IsTemporary(q) {
				temporary = append(temporary, subscriber)
			}
			durableClassic := q.Type == "classic" && q.Durable && !q.Exclusive
			if dropsWhileDown && durableClassic {
				classic = append(classic, subscriber)
			}
		}
		if len(temporary) > 0 {
			notes = append(notes, fmt.Sprintf("Exchange %s routes to temporary queues: %s. A queue that is deleted just as a delayed message reaches it can leave that message stuck, "+
				"and %d such messages block all delayed messages for the exchange. Put a forwarding queue in front of the temporary queues.%s",
				name, broker.Abbreviate(temporary), snapshot.WorkerPrefetch, see))
		}
		if len(classic) > 0 {
			notes = append(notes, "Exchange "+name+" routes to classic queues: "+broker.Abbreviate(classic)+
				". While the node of such a queue is down, RabbitMQ 3 can drop the queue's delayed messages. Use quorum queues, or RabbitMQ 4.")
		}
	}
	return notes
}

// checkRouting reports an exchange that may route a delayed message differently from a direct one.
func (d *diagnosis) checkRouting(e management.Exchange) {
	if e.Type == "x-delayed-message" { // without the header x-delay, the plugin routes like this type
		e.Type, _ = e.Arguments["x-delayed-type"].(string)
	}
	switch e.Type {
	case "", "direct", "fanout", "headers": // a missing exchange has no type
	case "x-federation-upstream", "x-random", "x-recent-history": // these ignore routing keys
	case "topic":
		for _, b := range d.snapshot.Bindings[e.Name] {
			if topic.MatchesExchangeCC(d.ladder, topic.WordsOf(b.Key)) {
				d.add(Warning, DestinationOverlap, describeBinding(snapshot.BindingOf(b)),
					"It also matches the ladder's key, which delayed messages carry in the header CC. So it gets delayed messages whose routing key it does not match.",
					`Use "#" alone, a key without "#", or a key with a word other than "*", "0" and "1".`)
			}
		}
	default:
		d.add(Warning, ExchangeDifferent, phrase.Exchange(e.Name),
			fmt.Sprintf("Its type is %s. Delayed messages carry a second routing key in the header CC, so it may send them to the wrong queues.", e.Type),
			"Delay messages only to topic, direct, fanout and headers exchanges.")
	}
}

// explainStuckExchange says why the entry queue of an exchange is stuck, and what to do.
func (d *diagnosis) explainStuckExchange(names entry.Names) (problem, remedy string) {
	if refusing := d.snapshot.RefusingTargets(names); len(refusing) > 0 {
		return "It routes to queues that refuse messages: " + broker.Abbreviate(refusing) + ".",
			"Make room in these queues for all waiting messages, or start their nodes."
	}
	return "None of its queues refuses messages now. One may have been full or down a short time ago, or was deleted or unbound before it had confirmed a message.",
		"Resolve any errors above first. " + d.spareQueueRemedy("bind it to exchange "+names.Fork()+" in RabbitMQ's management UI", "unbind it")
}
