package snapshot

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// FaultTolerantMembers is the smallest size of a quorum queue that survives the loss of a node.
const EnoughMembers = 3

// WantedMembers returns how many members a quorum queue should have in this cluster.
func (s *Snapshot) WantedMembers() int { return min(s.Broker.Nodes(), EnoughMembers) }

// UnderReplicated returns the given queues that have fewer than WantedMembers members, sorted.
func (s *Snapshot) WithFewMembers(queues []string) []string {
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(queues))), func(name string) bool {
		members := len(s.Quorum[name].Members)
		return members == 0 || members >= s.WantedMembers()
	})
}

// RosterQueues returns the queues in which the consumers with a RateLimit count each other.
func (s *Snapshot) Rosters(l *ladder.Ladder) []string {
	roster := regexp.MustCompile(broker.RosterPattern(l))
	return slices.DeleteFunc(slices.Collect(maps.Keys(s.Quorum)), func(name string) bool { return !roster.MatchString(name) })
}

// GrowAdvice returns instructions for an operator that bring the queues up to WantedMembers.
func (s *Snapshot) HowToGrow(l *ladder.Ladder, queues []string) string {
	var commands []string
	added, verb := map[string]int{}, "Run "
	for _, node := range slices.Concat(s.Broker.Up, s.Broker.Down) {
		var growing []string
		for _, name := range queues {
			if members := s.Quorum[name].Members; len(members)+added[name] < s.WantedMembers() && !slices.Contains(members, node) {
				growing = append(growing, name)
				added[name]++
			}
		}
		if len(growing) == 0 {
			continue
		}
		if slices.Contains(s.Broker.Down, node) {
			verb = "Start all nodes. Run "
		}
		commands = append(commands, fmt.Sprintf("`rabbitmq-queues grow %s all --vhost-pattern %s --queue-pattern %s`",
			suggest.Word(node), suggest.Quote("^"+regexp.QuoteMeta(s.Broker.VHost)+"$"), suggest.Quote(s.growPattern(l, node, growing))))
	}
	return verb + strings.Join(commands, ", then ") + ". Repeat a command that fails while new members catch up."
}

// growPattern returns a --queue-pattern for queues, which must be sorted. It abbreviates names to
// the ladder's prefix, unless the command would then add the node to other queues too.
func (s *Snapshot) growPattern(l *ladder.Ladder, node string, queues []string) string {
	prefix, whole := l.String()+".", true
	for name, q := range s.Quorum {
		_, meant := slices.BinarySearch(queues, name)
		whole = whole && (meant || !strings.HasPrefix(name, prefix) || slices.Contains(q.Members, node))
	}
	patterns := make([]string, len(queues))
	for i, name := range queues {
		patterns[i] = regexp.QuoteMeta(name) + "$"
		if whole && strings.HasPrefix(name, prefix) {
			patterns[i] = regexp.QuoteMeta(prefix)
		}
	}
	return broker.AnyOf(slices.Compact(patterns)...)
}
