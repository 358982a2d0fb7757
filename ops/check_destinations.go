package ops

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// checkDestinations checks the bindings of the delivery exchange and the queues that they lead to.
func (d *diagnosis) checkDestinations() {
	delivery := d.ladder.DeliveryExchange()
	if _, ok := d.snapshot.Exchange[delivery]; !ok {
		return
	}
	levels := d.ladder.Config().Levels
	var bindings []management.Binding
	for _, w := range d.snapshot.DeliveryBindings(d.ladder) {
		b := w.Binding
		bindings = append(bindings, b)
		object := describeBinding(snapshot.BindingOf(b))
		if words := topic.WordsOf(b.Key); !topic.MatchesAnyLadderKey(words, levels) {
			problem := fmt.Sprintf("It matches no published message, because routing keys of this ladder begin with %d bits.", levels)
			if topic.MatchesOriginalKeys(d.ladder, words) {
				problem += " " + matchesRetriesText
			}
			d.add(Warning, DestinationUnreachable, object, problem,
				"Delete this binding. Bind the queue with `ladder bind`, or with the key that `Ladder.BindingKey` returns.")
		}
		if b.DestinationType == "exchange" && strings.Contains(b.Destination, canaryQueueInfix) {
			continue // a canary's splitter goes away with its queue
		}
		if b.DestinationType == "exchange" && d.format.ViaExchanges {
			d.checkBoundExchange(b, object)
			continue
		}
		if b.DestinationType == "exchange" {
			d.add(Warning, DestinationThroughExchange, object, "RabbitMQ counts it as a route even if that exchange leads to no queue. Messages are then lost or block a level, instead of being parked.",
				"Bind the queues themselves, with `ladder bind`.")
			continue
		}
		d.checkDestinationQueue(b.Destination)
	}
	r := topic.RoutesOf(d.ladder, bindings)
	d.checkOverlaps(r)
	d.checkUnboundDestinations(r)
}

const matchesRetriesText = "It can match the first routing key of another queue's retry, which then goes to both queues."

func (d *diagnosis) checkBoundExchange(b management.Binding, object string) {
	e := d.boundExchanges[b.Destination]
	if e == nil {
		e = topic.NewBoundExchange(d.ladder, d.snapshot.Exchange[b.Destination], d.snapshot.Bindings[b.Destination])
		name, known := d.policyAlternateExchange(b.Destination)
		e.MayHaveAlternate = e.MayHaveAlternate || !known || name != ""
		d.boundExchanges[b.Destination] = e
		for _, next := range e.Bindings {
			if next.DestinationType == "queue" {
				d.checkDestinationQueue(next.Destination)
			}
		}
	}
	words, ok := topic.DestinationIn(d.ladder, topic.WordsOf(b.Key))
	namesOneDestination := ok && !topic.IsPattern(words)
	if len(e.Bindings) > 0 && !namesOneDestination {
		return // the binding key names no single destination whose route could be checked
	}
	if !d.leadsToQueue(b, strings.Join(words, ".")) {
		d.add(Error, DestinationThroughExchange, object, "That exchange leads to no queue, but RabbitMQ counts this binding as a route, so its messages are not parked. They "+d.describeUnparked()+".",
			"Start the program whose queue was bound to exchange "+b.Destination+", or delete this binding.")
	}
}

var blocksLevelText = fmt.Sprintf(" While it is down, a level stands still for all destinations once %d messages for it are due.", snapshot.WorkerPrefetch)

func (d *diagnosis) checkDestinationQueue(name string) {
	q, ok := d.snapshot.Queue[name]
	if !ok || d.checkedQueues[name] {
		return // the queue was deleted during the inspection, or is already checked
	}
	d.checkedQueues[name] = true
	object := phrase.Queue(name)
	if _, exposed := slices.BinarySearch(d.directQueues, name); !exposed {
		effect := " While it is down, its messages wait in its entry queue."
		if d.behindSharedEntry[name] {
			effect = " While it is down, its messages are lost."
		}
		d.checkRunning(object, q, effect)
		return
	}
	effect := blocksLevelText
	if d.ladder.Config().QueueType == ladder.Classic {
		effect = " While it is down, messages that fall due for it are lost."
	}
	d.checkRunning(object, q, effect)
	ofCanary := strings.Contains(name, canaryQueueInfix)
	replicatedLadder := d.ladder.Config().QueueType == ladder.Quorum && d.snapshot.Broker.Nodes() > 1
	durableClassic := q.Type == "classic" && q.Durable && !q.Exclusive
	if replicatedLadder && durableClassic && !ofCanary {
		d.add(Warning, ClassicInCluster, object, "It is a classic queue, so it is down whenever its node is."+effect,
			d.directRemedy(name)+"A quorum queue survives the loss of a node. RabbitMQ cannot change the type of a queue, so replace it as docs/changes.md describes.")
	}
	if d.ladder.Config().QueueType == ladder.Classic && q.Type == "quorum" {
		d.add(Warning, ClassicWithQuorum, object, "It is a quorum queue, but the ladder's are classic. Messages that fall due for it while the broker restarts are lost.",
			"Use a ladder of quorum queues, or a classic queue for this destination.")
	}
	limit := ""
	for _, key := range []string{"max-length", "max-length-bytes"} {
		if value := d.snapshot.Setting(q, key); value != nil {
			limit = fmt.Sprintf("%s %s", key, broker.FormatValue(value))
		}
	}
	if d.snapshot.RejectsOnOverflow(q) && limit != "" && !ofCanary {
		d.add(Warning, DestinationRejects, object, fmt.Sprintf("It rejects messages when it is full (%s). Once it has rejected %d messages, a level stands still for all destinations.", limit, snapshot.WorkerPrefetch),
			d.directRemedy(name)+"You can remove the limit or reject-publish, or set an alert on the queue's depth.")
	}
}

// checkOverlaps finds bindings with different binding keys that the same message can match.
func (d *diagnosis) checkOverlaps(r *topic.Routes) {
	also := map[*topic.Route][]string{} // the other destinations that a route matches
	for destination := range r.Exact {
		for _, other := range r.To(destination) {
			if other.Destination != destination {
				also[other] = append(also[other], destination)
			}
		}
	}
	for i, p := range r.Patterns {
		for _, other := range r.Patterns[i+1:] {
			if topic.Overlap(p.Words, other.Words) {
				also[p] = append(also[p], d.destinationOf(other))
			}
		}
	}
	remedy := "Use a key with one \"*\" for each level and then the exact destination, as `ladder bind` does."
	if !topic.BindsExactly(d.ladder) {
		remedy = "Rename destinations so that no name ends with another one. Programs of this ladder put \"#\" in front of the name, which matches any beginning."
	}
	object := func(p *topic.Route) string {
		return fmt.Sprintf("binding key %q of exchange %s", p.Key, d.ladder.DeliveryExchange())
	}
	for _, p := range r.Patterns {
		if also[p] == nil && topic.MatchesOriginalKeys(d.ladder, p.Words) {
			d.add(Warning, DestinationOverlap, object(p), matchesRetriesText, remedy)
		}
	}
	for p, others := range also {
		d.add(Warning, DestinationOverlap, object(p),
			fmt.Sprintf("It also matches messages for %s: each goes to the queues of both bindings.", broker.Abbreviate(others)), remedy)
	}
}

// destinationOf returns the destination in r's binding key. If the key does not have the ladder's
// format, destinationOf returns the whole key.
func (d *diagnosis) destinationOf(r *topic.Route) string {
	if rest, ok := topic.DestinationIn(d.ladder, r.Words); ok {
		return strings.Join(rest, ".")
	}
	return r.Key
}

func (d *diagnosis) destinationOfKey(key string) string {
	return d.destinationOf(&topic.Route{Key: key, Words: topic.WordsOf(key)})
}

func (d *diagnosis) checkUnboundDestinations(r *topic.Routes) {
	for _, destination := range d.requiredDestinations {
		taken := r.To(destination)
		if slices.ContainsFunc(taken, func(r *topic.Route) bool {
			return slices.ContainsFunc(r.Bindings, func(b management.Binding) bool { return d.leadsToQueue(b, destination) })
		}) {
			continue
		}
		problem := "No queue is bound to it. Messages for it " + d.describeUnroutable() + "."
		if len(taken) > 0 {
			problem = "Only an exchange is bound to it. If that leads to no queue, messages for it are not parked. They " + d.describeUnparked() + "."
		}
		d.add(Error, DestinationUnbound, "destination "+destination, problem,
			"Start its consumer, which binds it, or run `ladder bind`. Then run `ladder parking replay` for messages that were parked.")
	}
}

// leadsToQueue reports whether messages for a destination reach a queue through a binding. In doubt
// it returns true.
func (d *diagnosis) leadsToQueue(b management.Binding, destination string) bool {
	if b.DestinationType == "queue" {
		return true
	}
	e := d.boundExchanges[b.Destination]
	if e == nil {
		return false // checkDestinations has warned about this exchange instead of reading it
	}
	queues, sure := e.Queues(destination)
	return len(queues) > 0 || !sure
}

// checkStreams reports bound streams, and nodes whose dead-letter workers have crashed.
func (d *diagnosis) checkStreams() {
	s := d.snapshot
	streams := slices.DeleteFunc(slices.Collect(maps.Keys(d.checkedQueues)), func(name string) bool {
		return s.Queue[name].Type != "stream" || d.ladder.Config().QueueType != ladder.Quorum
	})
	severity := Warning
	if len(s.DeadLetters.NodesWithoutWorkers) > 0 {
		severity = Error
	}
	_, subscribers := s.Reachable(s.Entries.Exchanges...)
	for _, name := range streams {
		unroutable := d.describeUnroutable()
		if slices.Contains(subscribers, name) {
			unroutable = "are dropped, as after a direct publish"
		}
		d.add(severity, DestinationStream, phrase.Queue(name),
			"It is a stream. A message that a stream cannot hold, such as one with a decimal header, crashes the node's dead-letter workers. "+
				"This library's Publisher prevents that, but other programs do not.",
			"Bind a quorum queue instead, and "+d.unbindStreamRemedy(name)+". Messages without a queue "+unroutable+".")
	}
	why := "A known cause is a message that a stream cannot hold, in any virtual host. " +
		"Others are a quorum queue that was deleted under load, and an overload in which declarations timed out."
	first := "Search the node's log for rabbit_fifo_dlx_worker, and unbind the stream if there is one."
	if len(streams) > 0 {
		why = "The likely cause is a message for the stream " + broker.Abbreviate(streams) + ", for example with a decimal header."
		first = "Unbind the stream first, or the workers crash again."
	}
	for _, node := range s.DeadLetters.NodesWithoutWorkers {
		d.add(Error, DeadLetteringStopped, "node "+node,
			"Its dead-letter workers crashed too often, and RabbitMQ does not start them again. Due messages are stuck in all queues whose leader is on this node. "+why,
			first+" Then run `rabbitmqctl stop_app` and `rabbitmqctl start_app` on this node. Waiting messages are kept.")
	}
}

// unbindStreamRemedy says how to stop all deliveries to a stream, even of messages already due.
func (d *diagnosis) unbindStreamRemedy(queue string) string {
	bindings := d.bindingsByQueue[queue]
	if len(bindings) == 0 {
		return "unbind the stream from its exchange"
	}
	remedy := "run " + commandline.For("unbind", append([]string{queue}, d.destinationsOf(bindings)...)...)
	entryQueue, hasEntry := d.snapshot.Queue[d.ladder.EntryQueue(queue)]
	mayHaveMessages := entryQueue.Held() > 0 || len(d.snapshot.DeadLetters.NodesWithoutWorkers) > 0
	if hasEntry && mayHaveMessages {
		remedy += ". To park the messages in its entry queue, also delete the stream's binding to exchange " + entryQueue.Name
	}
	return remedy
}

// checkSharedQueues finds queues that are also bound in a ladder with a different name.
func (d *diagnosis) checkSharedQueues() {
	for queue, ladders := range d.snapshot.Ladders.Shared {
		others := slices.DeleteFunc(slices.Clone(ladders), func(other string) bool {
			return strings.HasPrefix(other, d.ladder.Config().Name+".") // checkSiblings reports same-named ladders
		})
		if len(others) > 0 {
			d.add(Warning, SharedQueue, phrase.Queue(queue), "It is also bound in "+broker.Abbreviate(others)+". Its consumers get the messages of all these ladders.",
				"If these are separate environments, give each its own virtual host or its own queue names. Unbind the queue where it does not belong.")
		}
	}
}
