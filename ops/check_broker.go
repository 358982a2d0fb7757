package ops

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func (d *diagnosis) checkBroker() {
	quorum := d.ladder.Config().QueueType == ladder.Quorum
	v := d.snapshot.Broker.Version
	object := "broker " + v
	switch {
	case version.Before(v, 3, 10, 0):
		d.add(Error, BrokerVersion, object, "It is older than 3.10, the first version with at-least-once dead-lettering.", "Update RabbitMQ.")
	case quorum && version.AtLeast(v, 3, 13, 0) && version.Before(v, 3, 13, 3):
		d.add(Error, BrokerVersion, object, "3.13.0 to 3.13.2 can lose messages when they are dead-lettered (rabbitmq-server#11159).", "Update to 3.13.3 or later.")
	case quorum && version.AtLeast(v, 4, 3, 0) && version.Before(v, 4, 3, 3):
		d.add(Warning, BrokerVersion, object,
			"Before 4.3.3, a dead-letter worker can stop for good (rabbitmq-server#16203, #16652). Messages that are due then stay in their level.",
			"Update to 4.3.3 or later. An older series is no remedy: 3.10.0 to 4.2.6 have the first of these bugs too.")
	}
	if quorum {
		for _, flag := range []string{"quorum_queue", "stream_queue"} {
			if state, known := d.snapshot.Broker.FeatureFlags[flag]; known && state != "enabled" {
				d.add(Error, FeatureFlagOff, "feature flag "+flag, "It is "+state+". Without it, quorum queues have no at-least-once dead-lettering.",
					"Start all nodes of the cluster, then run `rabbitmqctl enable_feature_flag "+flag+"`.")
			}
		}
	}
	d.checkTopicBindingFlag()
	for _, alarm := range d.snapshot.Broker.Alarms {
		kind := strings.TrimSuffix(alarm.Resource, " space")
		d.add(Error, BrokerAlarm, "node "+alarm.Node, "Its "+kind+" alarm is on. The whole cluster blocks publishers until it ends.", d.alarmRemedy(kind))
	}
	if d.snapshot.Broker.MessageSurvivedRestart && isRestartRecent(d.snapshot) {
		d.add(Warning, BrokerRestarted, "broker "+d.snapshot.Broker.Version,
			fmt.Sprintf("It started at %s, and messages that were published before that still wait. After a long outage some of them will be late, even if they are due much later.",
				d.snapshot.Broker.Started.Format(commandline.WithOffset)),
			"Run `ladder realign`. It brings them back on time.")
	}
}

func (d *diagnosis) alarmRemedy(kind string) string {
	remedy := "Free " + kind + " on this node, or add more."
	if kind != "memory" {
		return remedy
	}
	key := "quorum_queue.wal_max_size_bytes"
	if version.Before(d.snapshot.Broker.Version, 4, 3, 0) {
		key = "raft.wal_max_size_bytes"
	}
	return remedy + " By default, quorum queues keep up to 512 MiB of their log in memory. On a small node, set `" + key + " = 32000000` in rabbitmq.conf, " +
		"and restart the node with enough memory to read its old log. See docs/production.md#run-a-small-broker."
}

// isRestartRecent reports whether any node has started within the last day. The last node counts,
// because an outage can continue after the first node is back.
func isRestartRecent(s *snapshot.Snapshot) bool { return s.At.Sub(s.Broker.LastStarted) < 24*time.Hour }

// restartNotes returns the line for Report.Notes that replaces [BrokerRestarted] after a day. The
// finding would otherwise last as long as the longest delay, even after a harmless restart.
func restartNotes(l *ladder.Ladder, s *snapshot.Snapshot) []string {
	if !s.Broker.MessageSurvivedRestart || isRestartRecent(s) {
		return nil
	}
	text := fmt.Sprintf("The broker started at %s, and older messages still wait. "+
		"They can be late by as long as it was down. If that matters, run `ladder realign`.",
		s.Broker.Started.Format(commandline.WithOffset))
	return []string{phrase.Note(BrokerRestarted, commandline.Complete(text, l))}
}

// checkTopicBindingFlag checks the feature flag that fixes a bug in how topic exchanges route empty
// routing keys. RabbitMQ 4.3.0 has the bug but lacks this flag, so the check also looks at the flag
// that introduced the bug.
func (d *diagnosis) checkTopicBindingFlag() {
	const (
		faulty   = "topic_binding_projection_v4"
		repaired = "topic_binding_projection_v5"
	)
	flags := d.snapshot.Broker.FeatureFlags
	state, known := flags[repaired]
	needsFlag := known || flags[faulty] == "enabled"
	if needsFlag && state != "enabled" {
		d.add(Warning, FeatureFlagOff, "feature flag "+repaired,
			"It is not enabled. Retries of messages with an empty routing key can then also reach unrelated queues, even in other virtual hosts (rabbitmq-server#16271).",
			"When all nodes run 4.3.1 or later, run `rabbitmqctl enable_feature_flag "+repaired+"`.")
	}
}

func (d *diagnosis) checkManagementAPI() {
	err := d.snapshot.APIError
	if err == nil {
		return
	}
	remedy := "Check its URL and password. The user needs the tag monitoring."
	if errors.As(err, new(deadline.Error)) {
		remedy = "Check its URL. If that is right, inspect again in a minute: the API waits for a frozen node until the cluster drops it."
	}
	if management.IsFailedExchangeListing(err) && version.MayBreakExchanges(d.snapshot.Broker.Version) {
		d.addExchangeBroken()
		remedy = "Repair the broken exchange, and inspect again."
	}
	d.add(Warning, ManagementUnreachable, "management API", "Most checks were skipped, because it could not be used: "+err.Error()+".", remedy)
}

func (d *diagnosis) addExchangeBroken() {
	d.add(Error, ExchangeBroken, "virtual host "+d.snapshot.VHost,
		"RabbitMQ fails to list its exchanges, so it has probably stored a broken record of one (rabbitmq-server#18393). "+
			"That exchange can't be declared, definitions can't be exported, and the virtual host will not start after a restart.",
		"Don't restart the broker yet. Run `rabbitmqctl eval '"+deleteBrokenExchanges+"'` on one node, which deletes only such records. "+
			"An upgrade to 4.3.9 or 4.4.2 deletes them too, and prevents new ones. See "+session.BrokenExchangeGuide+".")
}

// deleteBrokenExchanges is Erlang code that deletes the broken records in all virtual hosts.
const deleteBrokenExchanges = `rabbit_khepri:delete_many(rabbit_db_exchange:khepri_exchange_path({if_name_matches,any,undefined},{if_data_matches,undefined,[],undefined})).`

// checkMembers warns about a cluster of two nodes, and about quorum queues with too few members.
func (d *diagnosis) checkMembers() {
	if d.snapshot.Broker.Nodes() == snapshot.FaultTolerantMembers-1 && d.ladder.Config().QueueType == ladder.Quorum {
		d.add(Warning, FewMembers, "cluster", "It has two nodes. A quorum queue with a member on each stops when either node fails.",
			"Add a third node. Then inspect again, which prints the commands that add members on the new node.")
	}
	queues := slices.AppendSeq(d.snapshot.PrefixedQuorumQueues(d.ladder), maps.Keys(d.snapshot.Queue))
	if few := d.snapshot.UnderReplicated(queues); len(few) > 0 {
		d.add(Warning, FewMembers, phrase.Ladder(d.ladder.String()),
			fmt.Sprintf("The cluster has %d nodes, but these queues have fewer than %d members: %s. The loss of one node can stop them, or lose their messages.",
				d.snapshot.Broker.Nodes(), d.snapshot.WantedMembers(), broker.Abbreviate(few)),
			d.snapshot.GrowAdvice(d.ladder, few))
	}
}

// checkRunning adds a finding if a queue or one of its members is down. effect is a sentence that
// describes the consequence if the whole queue is down.
func (d *diagnosis) checkRunning(object string, q management.Queue, effect string) {
	down := broker.MissingFrom(q.Online, q.Members)
	switch {
	case d.snapshot.IsLeaderless(q):
		d.add(Error, QueueNotRunning, object, "It has no leader, although enough of its nodes run. It neither accepts nor delivers messages."+effect,
			"Inspect again in a minute: a queue that starts or recovers needs time. If it still has no leader, read the logs of "+strings.Join(q.Members, ", ")+", and restart one node at a time.")
	case snapshot.LacksMajority(q):
		d.add(Error, NoMajority, object, fmt.Sprintf("Only %d of its %d members run, which is no majority. It neither accepts nor delivers messages.", len(q.Online), len(q.Members))+effect,
			"Start the nodes "+strings.Join(down, ", ")+". If they are lost for good, see RabbitMQ's guide to quorum queues on recovery from the loss of a majority.")
	case len(down) > 0:
		d.add(Warning, MemberDown, object, "Its members on "+strings.Join(down, ", ")+" are down. It still works, but may stop when another node fails.",
			fmt.Sprintf("Start these nodes, or replace each member with `rabbitmq-queues add_member %[1]s QUEUE NEW` and `rabbitmq-queues delete_member %[1]s QUEUE OLD`.",
				suggest.VHost("--vhost", d.snapshot.Broker.VHost)))
	case d.snapshot.IsDown(q):
		state := q.State
		if state == "" || slices.Contains(d.snapshot.Broker.NodesDown, q.Node) {
			state = snapshot.NodeDown
		}
		d.add(Error, QueueNotRunning, object, "It does not run. Its state is "+state+nodeSuffix(q.Node)+"."+effect, "Start its node. If the node runs, read the node's log.")
	}
}

// checkUnresponsiveQueues reports the queues that did not answer in time. The finding is a warning,
// because the queues may just be slow. It is an error if the timeouts made the inspection skip
// other queues.
func (d *diagnosis) checkUnresponsiveQueues() {
	const remedy = "Look for nodes that are overloaded, frozen or cut off: `rabbitmq-diagnostics cluster_status`."
	s := d.snapshot
	object := phrase.Ladder(d.ladder.String())
	if s.Depths.Aborted {
		d.add(Error, QueueNotRunning, object, "These queues do not answer: "+broker.Abbreviate(s.Depths.TimedOut)+". The remaining ones were not asked.", remedy)
	} else if unexplained := slices.DeleteFunc(slices.Clone(s.Depths.TimedOut), s.IsUnavailable); len(unexplained) > 0 {
		d.add(Warning, QueueNotRunning, object, "These queues do not answer: "+broker.Abbreviate(unexplained)+".", remedy)
	}
}

func nodeSuffix(s string) string {
	if s == "" {
		return ""
	}
	return " (node " + s + ")"
}
