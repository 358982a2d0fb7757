package ops

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// This file checks the routes from the delivery exchange to the users' queues; see package route.

// missingOf returns the objects that the broker lacks. It leaves out a binding if one of its ends
// is missing or down, because that has a finding of its own.
func (d *diagnosis) missingOf(objects route.Objects) route.Objects {
	s := d.snapshot
	return slices.DeleteFunc(slices.Clone(objects), func(step route.Step) (isFine bool) {
		switch o := step.(type) {
		case route.Exchange:
			_, isFine = s.Exchange[o.Name]
		case route.Queue:
			_, isFine = s.Queue[o.Name]
		case route.Bind:
			_, hasSource := s.Exchange[o.Source]
			hasEnds := hasSource && d.isTargetAvailable(broker.RouteBinding(o))
			isFine = !hasEnds || s.HasBinding(o)
		}
		return isFine
	})
}

// addMissing adds the finding for a missing object of a route.
func (d *diagnosis) addMissing(step route.Step, effect, remedy string) {
	problem := "It does not exist. " + effect
	switch o := step.(type) {
	case route.Exchange:
		d.add(Error, ExchangeMissing, phrase.Exchange(o.Name), problem, remedy)
	case route.Queue:
		d.add(Error, QueueMissing, phrase.Queue(o.Name), problem, remedy)
	case route.Bind:
		d.add(Error, BindingMissing, describeBinding(broker.RouteBinding(o)), problem, remedy)
	}
}

// checkSplitters checks each splitter, and the way from it to the entry queue.
func (d *diagnosis) checkSplitters() {
	s := d.snapshot
	for _, names := range s.Entries.Splitters {
		queue := s.ExpectedTarget(names)
		destinations := d.destinationsBoundTo(ladder.ToExchange, names.Splitter())
		rebind := "A running consumer of the queue repairs the route within two minutes. Otherwise run " + d.bindCommand(queue, destinations) + "."
		target := broker.Internals.Routes(d.ladder).Of(names)
		splitter := s.Exchange[names.Splitter()]
		differences := broker.Compare("type", target.Splitter().Kind, splitter.Type)
		if len(differences) == 0 {
			differences = broker.CompareArguments(target.Splitter().Arguments(), splitter.Arguments)
		}
		_, queueExists := s.Queue[queue]
		_, entryExists := s.Entries.Queues[names]
		switch {
		case len(differences) > 0:
			d.add(Error, ExchangeDifferent, phrase.Exchange(splitter.Name),
				"It has the name of a queue's splitter, but "+strings.Join(differences, "; ")+". No destination can be bound to that queue.",
				"If an interrupted `ladder isolate` has left it, finish that with the same version of the command. Otherwise delete this exchange. "+rebind+replayParkedText)
		case len(destinations) == 0:
		case queueExists:
			d.checkInput(target, queue, rebind)
		case !entryExists: // otherwise checkEntryWithoutTarget reports the queue
			d.add(Warning, BindingMissing, phrase.Exchange(splitter.Name),
				"It leads to no queue, so messages for "+broker.Abbreviate(destinations)+" do not arrive. "+queueGoneText, queueGoneRemedy(queue, destinations))
		}
	}
}

const replayParkedText = " Then run `ladder parking replay`."

// checkInput reports the first gap on the way from a queue's splitter to its entry queue.
func (d *diagnosis) checkInput(target route.Target, queue, rebind string) {
	missing := d.missingOf(append(target.Input(), target.EntryQueue()))
	effect := "Delayed messages for queue " + queue
	switch {
	case len(missing.Exchanges()) > 0: // the input cannot park them
		effect += fmt.Sprintf(" are lost if another queue takes them. Otherwise they stay in their level, and %d of them block it for all destinations.", snapshot.WorkerPrefetch)
		d.addMissing(missing[0], effect, rebind)
	case len(missing) > 0:
		d.addMissing(missing[0], effect+" are parked.", rebind+replayParkedText)
	}
}

// destinationsBoundTo returns the sorted destinations that the delivery exchange routes to a queue
// or an exchange, except those for retries.
func (d *diagnosis) destinationsBoundTo(kind ladder.BindingTarget, name string) []string {
	var destinations []string
	for _, key := range d.keysByTarget[ladder.Binding{Destination: name, Target: kind}] {
		if !snapshot.IsRetryKey(d.ladder, key) {
			destinations = append(destinations, d.destinationOfKey(key))
		}
	}
	return sortedSet(destinations)
}

// bindCommand returns the command that binds a queue to those destinations that have no wildcard.
func (d *diagnosis) bindCommand(queue string, destinations []string) string {
	destinations = slices.DeleteFunc(slices.Clone(destinations), func(destination string) bool {
		_, err := d.ladder.BindingKey(destination)
		return err != nil
	})
	if len(destinations) == 0 {
		destinations = []string{"DESTINATION"}
	}
	return commandline.For("bind", append([]string{cmp.Or(queue, "QUEUE")}, destinations...)...)
}

// checkDuplicateRoutes finds messages that reach a queue both through its entry queue and past it.
func (d *diagnosis) checkDuplicateRoutes(names entry.Names, queue string) {
	const cause = " If a program or a file of definitions makes that binding, change the program or the file first."
	object := phrase.Queue(queue)
	bindings := d.bindingsByQueue[queue]
	var plain []snapshot.DeliveryBinding
	for _, b := range bindings {
		words := topic.WordsOf(b.Key)
		// Each queue has two destinations for retries: one leads through the entry queue, the other
		// directly to the queue. If a binding on one route matches the other route's destination,
		// retries arrive twice.
		retries := names.Address()
		if b.UsesEntry() {
			retries = d.ladder.RetryDestination(queue)
		}
		switch {
		case !topic.MatchesAnyLadderKey(words, d.ladder.Config().Levels):
		case topic.Overlap(words, topic.KeyWords(d.ladder, retries)):
			d.add(Error, DestinationDoubled, object, fmt.Sprintf("Its binding key %q also matches its retries. They come twice: directly and through its entry queue.", b.Key),
				"Bind each destination with `ladder bind`, then delete this binding.")
		case b.Route.HasSplitter() || snapshot.IsRetryKey(d.ladder, b.Key):
		case len(b.Arguments) > 0:
			if doubled := d.doubledBy(b, bindings); len(doubled) > 0 {
				d.add(Error, DestinationDoubled, object,
					fmt.Sprintf("Messages for %s come twice, because exchange %s has a second binding with the key %q.", broker.Abbreviate(doubled), d.ladder.DeliveryExchange(), b.Key),
					"Delete this binding by hand, because it has arguments."+cause)
			}
		case d.isPlain(b.Key):
			if len(d.doubledBy(b, bindings)) > 0 {
				plain = append(plain, b)
			}
		default:
			if doubled := d.doubledBy(b, bindings); len(doubled) > 0 {
				d.add(Error, DestinationDoubled, object,
					fmt.Sprintf("Messages for %s come twice, because its binding key %q of exchange %s matches them too.", broker.Abbreviate(doubled), b.Key, d.ladder.DeliveryExchange()),
					"Delete this binding, or keep it on the queue's route: run "+d.rerouteCommands(queue, []snapshot.DeliveryBinding{b})+"."+cause)
			}
		}
	}
	if len(plain) > 0 {
		d.add(Error, DestinationDoubled, object,
			"Messages for "+broker.Abbreviate(d.destinationsOf(plain))+" come twice: directly and through its entry queue. Exchange "+d.ladder.DeliveryExchange()+" has a second binding for them.",
			"Run "+d.rerouteCommands(queue, plain)+", which removes the second binding."+cause)
	}
}

// doubledBy returns the destinations of the other bindings whose messages b delivers a second time.
// A queue gets one copy of a message that several bindings route to it at once, so only a route
// through the entry queue and one past it double a message.
func (d *diagnosis) doubledBy(b snapshot.DeliveryBinding, others []snapshot.DeliveryBinding) []string {
	words := topic.WordsOf(b.Key)
	var doubled []snapshot.DeliveryBinding
	for _, other := range others {
		differs := other.UsesEntry()
		if b.Route == route.EntryOnly {
			differs = other.Route == route.Split // its undelayed messages go past the entry queue
		}
		if differs && topic.Overlap(words, topic.WordsOf(other.Key)) {
			doubled = append(doubled, other)
		}
	}
	return d.destinationsOf(doubled)
}

func (d *diagnosis) destinationsOf(bindings []snapshot.DeliveryBinding) []string {
	return sortedSet(mapSlice(bindings, func(b snapshot.DeliveryBinding) string { return d.destinationOfKey(b.Key) }))
}

// isPlain reports whether a binding key is that of one destination.
func (d *diagnosis) isPlain(key string) bool {
	want, err := d.ladder.BindingKey(d.destinationOfKey(key))
	return err == nil && key == want
}

// rerouteCommands returns the commands that move bindings to the queue's splitter. `ladder bind`
// moves only plain destinations, and gives most temporary queues no splitter. Isolating a queue
// moves all its bindings.
func (d *diagnosis) rerouteCommands(queue string, bindings []snapshot.DeliveryBinding) string {
	s := d.snapshot
	names := entry.Of(d.ladder.String(), queue)
	_, hasSplitter := s.Exchange[names.Splitter()]
	getsSplitter := hasSplitter || !s.IsTemporary(s.Queue[queue])
	needsIsolate := func(b snapshot.DeliveryBinding) bool { return b.Route == route.EntryOnly || !d.isPlain(b.Key) }
	switch {
	case getsSplitter && len(bindings) > 0 && !slices.ContainsFunc(bindings, needsIsolate):
		return d.bindCommand(queue, d.destinationsOf(bindings))
	case s.IsIsolated(names):
		return commandline.For("isolate", queue)
	}
	return commandline.For("isolate", queue) + " and then " + commandline.For("isolate --undo", queue)
}

// directRemedy says how a directly bound queue gets an entry queue. It returns "" if there is no way,
// and otherwise ends with a space.
func (d *diagnosis) directRemedy(queue string) string {
	q := d.snapshot.Queue[queue]
	temporary := d.snapshot.IsTemporary(q)
	staysDirect := temporary && !d.snapshot.CanBeFull(q)
	if !broker.HasEntries(d.ladder) || staysDirect {
		return ""
	}
	direct := slices.DeleteFunc(slices.Clone(d.bindingsByQueue[queue]), func(b snapshot.DeliveryBinding) bool { return !isDirect(d.ladder, b) })
	remedy := "Run " + d.rerouteCommands(queue, direct) + ", so that only its own messages wait. "
	if temporary {
		remedy += "When this temporary queue is gone, its entry queue stays until you run `ladder clean`. "
	}
	return remedy
}

// isDirect reports whether a destination leads straight to a queue, although the ladder has entry
// queues. A queue's binding for retries is always direct, and does not count.
func isDirect(l *ladder.Ladder, b snapshot.DeliveryBinding) bool {
	return b.Route == route.Direct && b.DestinationType == "queue" && broker.HasEntries(l) && !snapshot.IsRetryKey(l, b.Key)
}

// noteDirectQueues names the permanent queues that are bound directly. This is not a finding,
// because such queues work until one is full or down, and `ladder verify` fails on warnings.
func (d *diagnosis) noteDirectQueues() {
	var queues []string
	for name, bindings := range d.bindingsByQueue {
		q, exists := d.snapshot.Queue[name]
		permanent := exists && !d.snapshot.IsTemporary(q) && !strings.Contains(name, canaryQueueInfix)
		if permanent && slices.ContainsFunc(bindings, func(b snapshot.DeliveryBinding) bool { return isDirect(d.ladder, b) }) {
			queues = append(queues, name)
		}
	}
	if len(queues) == 0 {
		return
	}
	slices.Sort(queues)
	note := fmt.Sprintf("These queues are bound directly: %s. If one is full, down or deleted, a level can stop for all destinations. "+
		"A consumer moves the destinations that it lists when it starts, unless its log says that the broker refuses that. "+
		"You can also move each queue yourself, beginning with %s: %s", broker.Abbreviate(queues), queues[0], d.directRemedy(queues[0]))
	d.notes = append(d.notes, commandline.Complete(strings.TrimSpace(note), d.ladder))
}
