package ops

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// checkRunning checks that a queue runs. effect is added to the problem if it does not.
func (d *diagnosis) checkRunning(object string, q management.Queue, effect string) {
	down := site.MissingFrom(q.Online, q.Members)
	switch {
	case d.snapshot.isLeaderless(q):
		d.add(Error, QueueNotRunning, object, "It has no leader, although enough of its nodes run. It neither accepts nor delivers messages."+effect,
			"Inspect again in a minute: a queue that starts or recovers needs time. If it still has no leader, read the logs of "+strings.Join(q.Members, ", ")+", and restart one node at a time.")
	case lacksMajority(q):
		d.add(Error, NoMajority, object, fmt.Sprintf("Only %d of its %d members run, which is no majority. It neither accepts nor delivers messages.", len(q.Online), len(q.Members))+effect,
			"Start the nodes "+strings.Join(down, ", ")+". If they are lost for good, see RabbitMQ's guide to quorum queues on recovery from the loss of a majority.")
	case len(down) > 0:
		d.add(Warning, MemberDown, object, "Its members on "+strings.Join(down, ", ")+" are down. It still works, but may stop when another node fails.",
			"Start these nodes, or replace the members with `rabbitmq-queues grow` and `rabbitmq-queues delete_member`.")
	case d.snapshot.isDown(q):
		state := q.State
		if state == "" || slices.Contains(d.snapshot.down, q.Node) {
			state = nodeDown
		}
		d.add(Error, QueueNotRunning, object, "It does not run. Its state is "+state+inBrackets(q.Node)+"."+effect, "Start its node. If the node runs, read the node's log.")
	}
}

func lacksMajority(q management.Queue) bool {
	return len(q.Members) > 0 && 2*len(q.Online) <= len(q.Members)
}

// isLeaderless tells whether a quorum queue has no leader although most of its nodes run.
func (s *snapshot) isLeaderless(q management.Queue) bool {
	running := q.Online
	if s.nodes > 0 {
		running = site.MissingFrom(site.MissingFrom(s.up, q.Members), q.Members)
	}
	// RabbitMQ 3 names no leader of a stream.
	return q.Leader == "" && q.Type != "stream" && 2*len(running) > len(q.Members)
}

// checkAnswers reports the queues that did not answer. A few of them can be merely slow.
func (d *diagnosis) checkAnswers() {
	const remedy = "Look for nodes that are overloaded, frozen or cut off: `rabbitmq-diagnostics cluster_status`."
	s, object := d.snapshot, "ladder "+d.ladder.String()
	if s.gaveUp {
		d.add(Error, QueueNotRunning, object, "These queues do not answer: "+site.Some(s.silent)+". The remaining ones were not asked.", remedy)
	} else if unexplained := slices.DeleteFunc(slices.Clone(s.silent), s.isStopped); len(unexplained) > 0 {
		d.add(Warning, QueueNotRunning, object, "These queues do not answer: "+site.Some(unexplained)+".", remedy)
	}
}

// isDown tells whether a classic queue's node does not run.
func (s *snapshot) isDown(q management.Queue) bool {
	if len(q.Members) > 0 {
		return false
	}
	return slices.Contains(s.down, q.Node) || !slices.Contains([]string{"", "running", "live", "idle", "flow"}, q.State)
}

func inBrackets(s string) string {
	if s == "" {
		return ""
	}
	return " (node " + s + ")"
}
