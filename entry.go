package ladder

import "github.com/rabbitladder/ladder/internal/entry"

// hasEntries reports whether the ladder's consumers have entry queues. Classic levels never wait
// for a destination, and ladders of other formats are shared as they are.
func (l *Ladder) hasEntries() bool {
	const maxName = 128 // leaves room for a queue's name
	return l.config.Format == FormatLadder && l.config.QueueType == Quorum && len(l.config.Name) <= maxName
}

// EntryQueue returns the name of the entry queue in front of a consumer's queue. Due messages wait
// there while that queue is full or down, so they delay no others. An exchange of the same name
// leads from there to the queue.
//
// It returns "" for classic ladders, ladders of other formats, and ladders whose Name has more than
// 128 bytes. These have no entry queues.
func (l *Ladder) EntryQueue(queue string) string {
	if !l.hasEntries() {
		return ""
	}
	return entry.Of(l.geometry, queue).Queue()
}

// entryObjects returns a queue's entry. Messages expire there at once and keep their routing key.
// Its exchange parks them if the queue was deleted. The first binding is that of the retries.
func (l *Ladder) entryObjects(queue string) Topology {
	if !l.hasEntries() {
		return Topology{}
	}
	names := entry.Of(l.geometry, queue)
	name := names.Queue()
	arguments := ownArguments(Quorum)
	arguments["x-message-ttl"] = int64(0)
	arguments["x-dead-letter-exchange"] = name
	key, _ := l.BindingKey(names.Address()) // an address is valid in every ladder
	return Topology{
		Exchanges: []Exchange{{Name: name, Kind: "fanout", Internal: true, Arguments: l.topicArguments()}},
		Queues:    []Queue{{Name: name, Arguments: arguments}},
		Bindings: []Binding{
			{Source: l.delivery, Destination: name, Target: ToQueue, Key: key},
			{Source: name, Destination: queue, Target: ToQueue},
		},
	}
}
