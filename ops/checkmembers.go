package ops

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// enoughMembers is the smallest size of a quorum queue that survives the loss of a node.
const enoughMembers = 3

// checkMembers reports all queues with too few members in one finding.
func (d *diagnosis) checkMembers() {
	if d.snapshot.nodes == enoughMembers-1 && d.ladder.Config().QueueType == ladder.Quorum {
		d.add(Warning, FewMembers, "cluster", "It has two nodes. A quorum queue with a member on each stops when either node fails.",
			"Add a third node. Then inspect again for the commands that add members on it.")
	}
	queues := slices.Collect(maps.Keys(d.snapshot.queue))
	if few := d.snapshot.withFewMembers(queues); len(few) > 0 {
		d.add(Warning, FewMembers, "ladder "+d.ladder.String(),
			fmt.Sprintf("The cluster has %d nodes, but these queues have fewer than %d members: %s. The loss of one node can stop them, or lose their messages.",
				d.snapshot.nodes, d.snapshot.wantedMembers(), site.Some(few)),
			d.snapshot.howToGrow(d.ladder, few))
	}
}

func (s *snapshot) wantedMembers() int { return min(s.nodes, enoughMembers) }

// withFewMembers returns those of the queues that should have more members, sorted.
func (s *snapshot) withFewMembers(queues []string) []string {
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(queues))), func(name string) bool {
		members := len(s.quorum[name].Members)
		return members == 0 || members >= s.wantedMembers()
	})
}

// howToGrow returns the commands that give queues enough members, and no more.
func (s *snapshot) howToGrow(l *ladder.Ladder, queues []string) string {
	var commands []string
	added, verb := map[string]int{}, "Run "
	for _, node := range slices.Concat(s.up, s.down) {
		var growing []string
		for _, name := range queues {
			if members := s.quorum[name].Members; len(members)+added[name] < s.wantedMembers() && !slices.Contains(members, node) {
				growing = append(growing, name)
				added[name]++
			}
		}
		if len(growing) == 0 {
			continue
		}
		if slices.Contains(s.down, node) {
			verb = "Start all nodes. Run "
		}
		commands = append(commands, fmt.Sprintf("`rabbitmq-queues grow %s all --vhost-pattern %s --queue-pattern %s`",
			node, commandline.Quote("^"+regexp.QuoteMeta(s.vhost)+"$"), commandline.Quote(s.growPattern(l, node, growing))))
	}
	return verb + strings.Join(commands, ", then ") + ". Repeat a command that fails while new members catch up."
}

// growPattern matches sorted queues. It uses the ladder's prefix, unless that would add the node to
// other queues.
func (s *snapshot) growPattern(l *ladder.Ladder, node string, queues []string) string {
	prefix, whole := l.String()+".", true
	for name, q := range s.quorum {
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
	return site.AnyOf(slices.Compact(patterns)...)
}
