package ladder

import (
	"hash/crc32"
	"slices"
	"strconv"
)

// holdingQueues is the number of a ladder's holding queues. A destination that refuses messages
// stops only one of them.
const holdingQueues = 8

// holdingNames returns the names of the holding queues, or nil if the ladder cannot have any. They
// do not begin with "level-", or existing users would evade their topic permissions.
func (l *Ladder) holdingNames() []string {
	if l.config.Format != FormatLadder || l.config.QueueType != Quorum {
		return nil
	}
	names := make([]string, holdingQueues)
	for i := range names {
		names[i] = l.geometry + ".hold-" + strconv.Itoa(i)
	}
	return names
}

// HoldingQueues returns the names of the holding queues, which are also the names of their
// exchanges. On RabbitMQ 4.4 and later, a message waits in one of them for its whole delay. Classic
// ladders and ladders of other formats have none.
func (l *Ladder) HoldingQueues() []string { return slices.Clone(l.holding) }

// HoldingQueue returns the name of a destination's holding queue, or "" if the ladder has none.
func (l *Ladder) HoldingQueue(destination string) string {
	if l.holding == nil {
		return ""
	}
	return l.holding[crc32.ChecksumIEEE([]byte(destination))%holdingQueues]
}

// Holding returns the objects that a ladder has besides [Ladder.Topology] on RabbitMQ 4.4 and
// later. They are the [Ladder.HoldingQueues], and the objects with which a publisher tests the
// broker. Without them, messages wait in the levels. The caller may modify the result.
func (l *Ladder) Holding() Topology {
	if l.holding == nil {
		return Topology{}
	}
	return l.echoObjects().with(l.holdingObjects())
}

// holdingObjects returns the holding queues with their exchanges. These have no alternate exchange:
// the broker returns a message whose queue is missing, and the publisher sends it to the levels.
func (l *Ladder) holdingObjects() Topology {
	var t Topology
	for _, name := range l.holding {
		arguments := ownArguments(Quorum)
		arguments["x-dead-letter-exchange"] = l.delivery
		t.Exchanges = append(t.Exchanges, Exchange{Name: name, Kind: "topic"})
		t.Queues = append(t.Queues, Queue{Name: name, Arguments: arguments})
		t.Bindings = append(t.Bindings, Binding{Source: name, Destination: name, Target: ToQueue, Key: "#"})
	}
	return t
}

// echoObjects returns a queue that holds a publisher's test messages, and an exchange that returns
// them. A second queue takes those of closed connections, which would block the first.
//
// The first queue dead-letters at least once, or it would fire the alert LadderAtMostOnce. A length
// limit is unsafe: according to RabbitMQ's source, drop-head loops forever over held messages.
func (l *Ladder) echoObjects() Topology {
	queue, back, lost := l.echoQueue(), l.echoExchange(), l.lostEchoQueue()
	arguments := ownArguments(Quorum)
	arguments["x-dead-letter-exchange"] = back
	// A queue holds messages only when all its members can. With a member on every node, this one
	// shows that all running nodes are upgraded.
	arguments["x-quorum-initial-group-size"] = int64(99)
	return Topology{
		Exchanges: []Exchange{
			{Name: lost, Kind: "fanout"},
			{Name: back, Kind: "direct", Arguments: map[string]any{"alternate-exchange": lost}},
			{Name: queue, Kind: "fanout"},
		},
		Queues:   []Queue{{Name: lost, Arguments: parkingArguments(Quorum)}, {Name: queue, Arguments: arguments}},
		Bindings: []Binding{{Source: lost, Destination: lost, Target: ToQueue}, {Source: queue, Destination: queue, Target: ToQueue}},
	}
}

func (l *Ladder) echoQueue() string     { return l.geometry + ".hold-echo" }
func (l *Ladder) echoExchange() string  { return l.geometry + ".echo" }
func (l *Ladder) lostEchoQueue() string { return l.geometry + ".echo.lost" }
