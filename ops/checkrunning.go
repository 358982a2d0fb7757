package ops

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/survey"
)

// checkRunning checks that a queue runs. effect is added to the problem if it does not.
func (d *diagnosis) checkRunning(object string, q management.Queue, effect string) {
	down := site.MissingFrom(q.Online, q.Members)
	switch {
	case d.snapshot.IsLeaderless(q):
		d.add(Error, QueueNotRunning, object, "It has no leader, although enough of its nodes run. It neither accepts nor delivers messages."+effect,
			"Inspect again in a minute: a queue that starts or recovers needs time. If it still has no leader, read the logs of "+strings.Join(q.Members, ", ")+", and restart one node at a time.")
	case survey.LacksMajority(q):
		d.add(Error, NoMajority, object, fmt.Sprintf("Only %d of its %d members run, which is no majority. It neither accepts nor delivers messages.", len(q.Online), len(q.Members))+effect,
			"Start the nodes "+strings.Join(down, ", ")+". If they are lost for good, see RabbitMQ's guide to quorum queues on recovery from the loss of a majority.")
	case len(down) > 0:
		d.add(Warning, MemberDown, object, "Its members on "+strings.Join(down, ", ")+" are down. It still works, but may stop when another node fails.",
			"Start these nodes, or replace the members with `rabbitmq-queues grow` and `rabbitmq-queues delete_member`.")
	case d.snapshot.IsDown(q):
		state := q.State
		if state == "" || slices.Contains(d.snapshot.Down, q.Node) {
			state = survey.NodeDown
		}
		d.add(Error, QueueNotRunning, object, "It does not run. Its state is "+state+inBrackets(q.Node)+"."+effect, "Start its node. If the node runs, read the node's log.")
	}
}

// checkAnswers reports the queues that did not answer. A few of them can be merely slow.
func (d *diagnosis) checkAnswers() {
	const remedy = "Look for nodes that are overloaded, frozen or cut off: `rabbitmq-diagnostics cluster_status`."
	s, object := d.snapshot, "ladder "+d.ladder.String()
	if s.GaveUp {
		d.add(Error, QueueNotRunning, object, "These queues do not answer: "+site.Some(s.Silent)+". The remaining ones were not asked.", remedy)
	} else if unexplained := slices.DeleteFunc(slices.Clone(s.Silent), s.IsStopped); len(unexplained) > 0 {
		d.add(Warning, QueueNotRunning, object, "These queues do not answer: "+site.Some(unexplained)+".", remedy)
	}
}

func inBrackets(s string) string {
	if s == "" {
		return ""
	}
	return " (node " + s + ")"
}
