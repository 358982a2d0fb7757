package ops

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// exposedQueues returns the bound queues that are not isolated, sorted. A binding for the retries
// of earlier versions does not count if the queue has an entry.
func exposedQueues(l *ladder.Ladder, s *snapshot) (queues []string) {
	exchanges := map[string]bool{}
	for _, w := range s.ways(l) {
		switch {
		case w.DestinationType != "queue":
			exchanges[w.Destination] = true
		case !w.isolated && (!isForRetries(l, w.Key) || s.behind(entry.Of(l.String(), w.Destination)) == ""):
			queues = append(queues, w.Destination)
		}
	}
	for name := range exchanges {
		for _, b := range s.bindings[name] {
			queues = append(queues, b.Destination)
		}
	}
	slices.Sort(queues)
	return slices.Compact(queues)
}

func isForRetries(l *ladder.Ladder, key string) bool {
	words, ok := topic.DestinationIn(l, topic.WordsOf(key))
	return ok && entry.IsRetry(strings.Join(words, "."))
}

// checkEntries checks the entry queues and the bindings around them.
func (d *diagnosis) checkEntries() {
	s := d.snapshot
	ways := map[string][]way{}
	for _, w := range s.ways(d.ladder) {
		if w.DestinationType == "queue" {
			ways[w.Destination] = append(ways[w.Destination], w)
		}
	}
	for names, q := range s.entries {
		d.checkRunning("queue "+q.Name, q, blocksLevel)
		switch queue := s.behind(names); {
		case queue == "":
			d.checkDeadEnd(names)
		case !s.switching[names]: // otherwise its bindings change while they are read
			d.checkDoubles(names, queue, ways[queue])
		}
	}
	for names, running := range s.switching {
		if queue := s.behind(names); !running && queue != "" {
			d.add(Warning, IsolationInterrupted, "queue "+queue,
				"The switch of its destinations was interrupted. Messages still arrive, but its consumers cannot bind destinations.",
				"Run "+commandline.For("isolate", queue)+" again, with or without --undo.")
		}
	}
	d.checkStuckEntries()
}

// checkDeadEnd checks an entry that leads to no queue. It is harmless if nothing uses it.
func (d *diagnosis) checkDeadEnd(names entry.Names) {
	var destinations []string
	name, bypass := names.Queue(), names.Bypass()
	for _, b := range d.snapshot.bindings[d.ladder.DeliveryExchange()] {
		if (b.Destination == name || b.Destination == bypass) && !isForRetries(d.ladder, b.Key) {
			destinations = append(destinations, d.destinationOf(&topic.Route{Key: b.Key, Words: topic.WordsOf(b.Key)}))
		}
	}
	object, queue := "queue "+name, d.snapshot.ownerOf(names)
	if _, exists := d.snapshot.queue[queue]; exists {
		d.add(Error, BindingMissing, object, "It does not lead to queue "+queue+", which was probably deleted and declared again. Its messages do not arrive.",
			"Restart the queue's consumer, or run "+commandline.For("bind", queue, d.ladder.RetryDestination(queue))+". Then run `ladder parking replay`.")
	} else if len(destinations) > 0 {
		d.add(Warning, BindingMissing, object, "It leads to no queue, so it parks the messages for "+site.Some(destinations)+". Its queue was deleted, or is on a stopped node of RabbitMQ 3.",
			"Start the queue's consumer or node, then run `ladder parking replay`. If the queue is gone for good, run "+
				commandline.For("unbind", append([]string{cmp.Or(queue, "QUEUE")}, destinations...)...)+".")
	}
}

// checkDoubles finds messages that reach a queue both directly and through its entry.
func (d *diagnosis) checkDoubles(names entry.Names, queue string, ways []way) {
	var doubled []string
	for _, w := range ways {
		words := topic.WordsOf(w.Key)
		retries := names.Address() // those that take the other way
		if w.isolated {
			retries = d.ladder.RetryDestination(queue)
		}
		switch {
		case !topic.MatchesSome(words, d.ladder.Config().Levels):
		case topic.Overlap(words, topic.KeyWords(d.ladder, retries)):
			d.add(Error, DestinationDoubled, "queue "+queue, fmt.Sprintf("Its binding key %q also matches its retries. They come twice: directly and through its entry queue.", w.Key),
				"Bind each destination with `ladder bind`, then delete this binding.")
		case !w.isolated && slices.ContainsFunc(ways, func(other way) bool { return other.isolated && topic.Overlap(words, topic.WordsOf(other.Key)) }) && !isForRetries(d.ladder, w.Key):
			doubled = append(doubled, d.destinationOf(&topic.Route{Key: w.Key, Words: words}))
		}
	}
	if len(doubled) > 0 {
		d.add(Error, DestinationDoubled, "queue "+queue, "Messages for "+site.Some(doubled)+" come twice: directly and through its entry queue. An earlier version, Ladder.Bind or a consumer that stalled during a switch has bound it.",
			"If that program stays, run "+commandline.For("isolate --undo", queue)+". Otherwise run "+commandline.For("isolate", queue)+".")
	}
}
