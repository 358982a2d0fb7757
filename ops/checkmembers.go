package ops

import (
	"fmt"
	"maps"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/survey"
)

// checkMembers reports all queues with too few members in one finding.
func (d *diagnosis) checkMembers() {
	if d.snapshot.Nodes == survey.EnoughMembers-1 && d.ladder.Config().QueueType == ladder.Quorum {
		d.add(Warning, FewMembers, "cluster", "It has two nodes. A quorum queue with a member on each stops when either node fails.",
			"Add a third node. Then inspect again for the commands that add members on it.")
	}
	queues := slices.Collect(maps.Keys(d.snapshot.Queue))
	if few := d.snapshot.WithFewMembers(queues); len(few) > 0 {
		d.add(Warning, FewMembers, "ladder "+d.ladder.String(),
			fmt.Sprintf("The cluster has %d nodes, but these queues have fewer than %d members: %s. The loss of one node can stop them, or lose their messages.",
				d.snapshot.Nodes, d.snapshot.WantedMembers(), site.Some(few)),
			d.snapshot.HowToGrow(d.ladder, few))
	}
}
