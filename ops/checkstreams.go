package ops

import (
	"maps"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// checkStreams reports the streams among the destinations, and nodes whose workers have crashed.
func (d *diagnosis) checkStreams() {
	s := d.snapshot
	streams := slices.DeleteFunc(slices.Collect(maps.Keys(d.looked)), func(name string) bool {
		return s.Queue[name].Type != "stream" || d.ladder.Config().QueueType != ladder.Quorum
	})
	severity := Warning
	if len(s.Crashed) > 0 {
		severity = Error
	}
	for _, name := range streams {
		d.add(severity, DestinationStream, "queue "+name,
			"It is a stream. A message that a stream cannot hold, such as one with a decimal header, crashes the node's dead-letter workers. "+
				"This library's Publisher prevents that, but other programs and early versions do not.",
			"Bind a quorum queue instead, and "+d.detach(name)+". Messages without a queue "+d.fateOfUnrouted()+".")
	}
	why := "A known cause is a message that a stream cannot hold, in any virtual host. Another is a quorum queue that was deleted under load."
	first := "Search the node's log for rabbit_fifo_dlx_worker, and unbind the stream if there is one."
	if len(streams) > 0 {
		why, first = "The likely cause is a message for the stream "+site.Some(streams)+", for example with a decimal header.", "Unbind the stream first, or they crash again."
	}
	for _, node := range s.Crashed {
		d.add(Error, DeadLetteringStopped, "node "+node,
			"Its dead-letter workers crashed too often, and RabbitMQ does not start them again. No due message leaves a queue that this node leads. "+why,
			first+" Then run `rabbitmqctl stop_app` and `rabbitmqctl start_app` on this node. Waiting messages are kept.")
	}
}

// detach says how to keep the ladder's messages from a queue, including those that are due.
func (d *diagnosis) detach(queue string) string {
	arguments := []string{queue}
	for _, w := range d.snapshot.Ways(d.ladder) {
		if w.Destination != queue || w.DestinationType != "queue" {
			continue
		}
		if w.Isolated {
			return "delete the stream's binding to exchange " + d.ladder.EntryQueue(queue)
		}
		arguments = append(arguments, d.destinationOf(&topic.Route{Key: w.Key, Words: topic.WordsOf(w.Key)}))
	}
	if len(arguments) == 1 {
		return "unbind the stream from its exchange"
	}
	return "run " + commandline.For("unbind", arguments...)
}
