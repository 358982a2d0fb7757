package snapshot

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// electionTimeout is how long a queue may lack a leader after its declaration or a node's failure.
const electionTimeout = 2 * time.Second

// readLeaders reads the leaders and members of the quorum queues. It waits for elections.
func readLeaders(ctx context.Context, client *broker.Client, s *Snapshot) (err error) {
	end := time.Now().Add(electionTimeout)
	s.Quorum, err = quorumQueues(ctx, client, s)
	for electing := slices.Collect(maps.Keys(s.Queue)); err == nil; {
		electing = slices.DeleteFunc(electing, func(name string) bool { return !s.IsLeaderless(s.Quorum[name]) })
		if len(electing) == 0 || time.Now().After(end) {
			break
		}
		if err := await.Sleep(ctx, electionTimeout/5); err != nil {
			return err
		}
		var later map[string]management.Queue
		if later, err = quorumQueues(ctx, client, s); err == nil {
			for _, name := range electing {
				s.Quorum[name] = later[name]
			}
		}
	}
	return err
}

// readLeadersBestEffort is like readLeaders, but ignores errors and does not wait for elections.
func readLeadersBestEffort(ctx context.Context, client *broker.Client, s *Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, client.Session.DialTimeout/4)
	defer cancel()
	s.Quorum, _ = quorumQueues(ctx, client, s)
}

// quorumQueues returns the quorum queues by name. Leader is set only if the leader is running. With
// an error, the result still has the queues that could be read.
func quorumQueues(ctx context.Context, client *broker.Client, s *Snapshot) (map[string]management.Queue, error) {
	queues, err := client.Management.QuorumQueues(ctx, client.VHost, QueuePattern(client, slices.Collect(maps.Keys(s.Queue))))
	if len(queues) > 0 && !version.Before(s.Broker.Version, 4, 1, 0) {
		err = clearUnresponsiveLeaders(ctx, client, queues)
	}
	for name, q := range queues {
		if !slices.Contains(q.Online, q.Leader) {
			q.Leader = ""
			queues[name] = q
		}
	}
	return queues, err
}

var ladderOrFailed = regexp.MustCompile(broker.SizePattern + `|\.failed$`)

// QueuePattern returns a name filter for the management API. It matches at least the given queues,
// the queues of all ladders, and the failed queues.
func QueuePattern(client *broker.Client, queues []string) string {
	patterns := []string{
		ladderOrFailed.String(),
		"^" + broker.ObjectPattern(client.Ladder),
		"^" + regexp.QuoteMeta(client.Ladder.String()+"."),
	}
	for _, name := range slices.Concat(queues, client.FailedQueues) {
		if !ladderOrFailed.MatchString(name) {
			patterns = append(patterns, "^"+regexp.QuoteMeta(name)+"$")
		}
	}
	if pattern := strings.Join(patterns, "|"); len(pattern) <= broker.MaxPatternBytes {
		return pattern
	}
	return "."
}

// clearUnresponsiveLeaders clears Leader in the queues that RabbitMQ's health check reports as
// leaderless. The check also reports a healthy queue if the answering node has no member of that
// queue. Behind a load balancer any node can answer, so we trust the check only for queues that
// have a member on every running node.
func clearUnresponsiveLeaders(ctx context.Context, client *broker.Client, queues map[string]management.Queue) error {
	names, err := client.Management.WithoutLeader(ctx, client.VHost)
	if errors.Is(err, management.ErrNotFound) {
		return nil
	}
	if len(names) == 0 {
		return err
	}
	cluster := New()
	if err := ReadNodes(ctx, client, cluster); err != nil {
		return err
	}
	for _, name := range names {
		if q, ok := queues[name]; ok && len(broker.MissingFrom(q.Members, cluster.Broker.NodesUp)) == 0 {
			q.Leader = ""
			queues[name] = q
		}
	}
	return nil
}

// applyLeaders overwrites the statistics' leaders and members with the current ones in s.Quorum.
func (s *Snapshot) applyLeaders() {
	for name, q := range s.Queue {
		s.Queue[name] = s.withLeader(q)
	}
	for names, q := range s.Entries.Queues {
		s.Entries.Queues[names] = s.withLeader(q)
	}
}

const uncheckedMembers = "stopped members on running nodes: some queues still have a former leader's statistics, so look again in two minutes"

func (s *Snapshot) withLeader(q management.Queue) management.Queue {
	current, ok := s.Quorum[q.Name]
	if !ok {
		return q
	}
	if version.AtLeast(s.Broker.Version, 3, 13, 0) {
		// In these versions, only the statistics show a stopped member on a running node.
		stopped := broker.MissingFrom(q.Online, q.Members)
		// After a partition, RabbitMQ 4.3.6 serves a former leader's statistics for up to two minutes.
		// q.Leader is current even then, but q.Node is not, or the new leader seems to have stopped.
		leaderMoved := current.Leader != "" && q.Node != current.Leader
		outdated := leaderMoved || slices.Contains(stopped, current.Leader)
		if len(stopped) == 0 || !outdated {
			current.Online = broker.MissingFrom(stopped, current.Online)
		} else if !slices.Contains(s.Unchecked, uncheckedMembers) {
			s.Unchecked = append(s.Unchecked, uncheckedMembers)
		}
	}
	q.Leader = current.Leader
	q.Members = current.Members
	q.Online = current.Online
	return q
}

// IsUnavailable reports whether a quorum queue lacks a leader or a majority. Reading from such a
// queue blocks for up to a minute.
func (s *Snapshot) IsUnavailable(queue string) bool {
	q := s.Quorum[queue]
	lacksLeader := len(q.Members) > 0 && q.Leader == ""
	return lacksLeader || LacksMajority(q)
}

// ReadingCanBlock reports whether reading from a queue may hang. The result is true whenever a node
// is reported as down, because that node may only be partitioned, and we may be connected to it.
func (s *Snapshot) ReadingCanBlock() bool {
	if len(s.Broker.NodesDown) > 0 || len(s.Depths.Uncounted) > 0 {
		return true
	}
	counted := slices.Collect(maps.Keys(s.Depths.Ready))
	return slices.ContainsFunc(counted, s.IsUnavailable)
}

// LacksMajority reports whether half or more of a queue's members are down.
func LacksMajority(q management.Queue) bool {
	return len(q.Members) > 0 && 2*len(q.Online) <= len(q.Members)
}

// IsLeaderless reports whether a quorum queue has no leader although most of its nodes run.
func (s *Snapshot) IsLeaderless(q management.Queue) bool {
	running := q.Online
	if s.Broker.Nodes() > 0 {
		running = broker.MissingFrom(broker.MissingFrom(s.Broker.NodesUp, q.Members), q.Members)
	}
	// RabbitMQ 3 never reports the leader of a stream.
	return q.Leader == "" && q.Type != "stream" && 2*len(running) > len(q.Members)
}

// IsDown reports whether a classic queue, or the node that hosts it, is not running.
func (s *Snapshot) IsDown(q management.Queue) bool {
	if len(q.Members) > 0 {
		return false
	}
	runningStates := []string{"", "running", "live", "idle", "flow"}
	return slices.Contains(s.Broker.NodesDown, q.Node) || !slices.Contains(runningStates, q.State)
}

// NodeDown is the state of a classic queue whose node is down. Only the queue's name is known then.
const NodeDown = "down"

// FaultTolerantMembers is the smallest size of a quorum queue that survives the loss of a node.
const FaultTolerantMembers = 3

// WantedMembers returns how many members a quorum queue should have in this cluster.
func (s *Snapshot) WantedMembers() int { return min(s.Broker.Nodes(), FaultTolerantMembers) }

// UnderReplicated returns the given queues that have fewer than WantedMembers members, sorted.
func (s *Snapshot) UnderReplicated(queues []string) []string {
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(queues))), func(name string) bool {
		members := len(s.Quorum[name].Members)
		return members == 0 || members >= s.WantedMembers()
	})
}

// PrefixedQuorumQueues returns all quorum queues whose names have the ladder's prefix. They include
// the queues that are not part of its topology, such as the timer of a pause.
func (s *Snapshot) PrefixedQuorumQueues(l *ladder.Ladder) []string {
	names := slices.Collect(maps.Keys(s.Quorum))
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, l.String()+".") })
}

// GrowAdvice returns the instructions that an operator needs to grow the queues to WantedMembers.
func (s *Snapshot) GrowAdvice(l *ladder.Ladder, queues []string) string {
	var commands []string
	added := map[string]int{}
	verb := "Run "
	for _, node := range slices.Concat(s.Broker.NodesUp, s.Broker.NodesDown) {
		var growing []string
		for _, name := range queues {
			members := s.Quorum[name].Members
			if len(members)+added[name] < s.WantedMembers() && !slices.Contains(members, node) {
				growing = append(growing, name)
				added[name]++
			}
		}
		if len(growing) == 0 {
			continue
		}
		if slices.Contains(s.Broker.NodesDown, node) {
			verb = "Start all nodes. Run "
		}
		vhostPattern := "^" + regexp.QuoteMeta(s.Broker.VHost) + "$"
		queuePattern := s.growPattern(l, node, growing)
		commands = append(commands, fmt.Sprintf("`rabbitmq-queues grow %s all --vhost-pattern %s --queue-pattern %s`",
			suggest.Word(node), suggest.Quote(vhostPattern), suggest.Quote(queuePattern)))
	}
	return verb + strings.Join(commands, ", then ") + ". Repeat a command that fails while new members catch up."
}

// growPattern returns a --queue-pattern for the given queues, which must be sorted. It uses the
// ladder's prefix in place of single names, provided that no other queue would grow as a result.
func (s *Snapshot) growPattern(l *ladder.Ladder, node string, queues []string) string {
	prefix := l.String() + "."
	whole := true
	for name, q := range s.Quorum {
		_, meant := slices.BinarySearch(queues, name)
		if !meant && strings.HasPrefix(name, prefix) && !slices.Contains(q.Members, node) {
			whole = false
			break
		}
	}
	patterns := make([]string, len(queues))
	for i, name := range queues {
		patterns[i] = regexp.QuoteMeta(name) + "$"
		if whole && strings.HasPrefix(name, prefix) {
			patterns[i] = regexp.QuoteMeta(prefix)
		}
	}
	return broker.AnyPrefix(slices.Compact(patterns)...)
}
