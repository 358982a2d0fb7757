package ops

import (
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// election is how long a queue may be without a leader, after its declaration or a node's failure.
const election = 2 * time.Second

// lookAtLeaders reads the leaders and members of the quorum queues. It waits for elections.
func (o *Operator) lookAtLeaders(ctx context.Context, s *snapshot) (err error) {
	deadline := time.Now().Add(election)
	s.quorum, err = o.quorumQueues(ctx, s)
	for electing := slices.Collect(maps.Keys(s.queue)); err == nil; {
		electing = slices.DeleteFunc(electing, func(name string) bool { return !s.isLeaderless(s.quorum[name]) })
		if len(electing) == 0 || time.Now().After(deadline) {
			break
		}
		if err := await.Sleep(ctx, election/5); err != nil {
			return err
		}
		var later map[string]management.Queue
		if later, err = o.quorumQueues(ctx, s); err == nil {
			for _, name := range electing {
				s.quorum[name] = later[name]
			}
		}
	}
	return err
}

// glanceAtLeaders is like lookAtLeaders, but ignores errors and does not wait for elections.
func (o *Operator) glanceAtLeaders(ctx context.Context, s *snapshot) {
	ctx, cancel := context.WithTimeout(ctx, o.site.Session.DialTimeout/4)
	defer cancel()
	s.quorum, _ = o.quorumQueues(ctx, s)
}

// quorumQueues returns the quorum queues by name. Leader is empty unless the leader runs. After an
// error, it returns the part that it could read.
func (o *Operator) quorumQueues(ctx context.Context, s *snapshot) (map[string]management.Queue, error) {
	queues, err := o.site.Management.QuorumQueues(ctx, o.site.VHost, o.patternWith(slices.Collect(maps.Keys(s.queue))))
	if v, ok := site.ParseVersion(s.version); len(queues) > 0 && (!ok || !v.Before(4, 1, 0)) {
		err = o.dropSilentLeaders(ctx, queues)
	}
	for name, q := range queues {
		if !slices.Contains(q.Online, q.Leader) {
			q.Leader = ""
			queues[name] = q
		}
	}
	return queues, err
}

// longestPattern is the limit of RabbitMQ 4.3.6 for a name filter, in bytes (measured).
const longestPattern = 1024

var ladderOrFailed = regexp.MustCompile(anyGeometry + `|\.failed$`)

// patternWith matches at least the given queues, those of ladders and the failed queues.
func (o *Operator) patternWith(queues []string) string {
	patterns := []string{ladderOrFailed.String(), "^" + objects(o.site.Ladder)}
	for _, name := range slices.Concat(queues, o.config.FailedQueues) {
		if !ladderOrFailed.MatchString(name) {
			patterns = append(patterns, "^"+regexp.QuoteMeta(name)+"$")
		}
	}
	if pattern := strings.Join(patterns, "|"); len(pattern) <= longestPattern {
		return pattern
	}
	return "."
}

// dropSilentLeaders applies RabbitMQ's health check. That also names healthy queues, if they have
// no member on the node that answers. Behind a load balancer, that can be any node that runs.
func (o *Operator) dropSilentLeaders(ctx context.Context, queues map[string]management.Queue) error {
	names, err := o.site.Management.WithoutLeader(ctx, o.site.VHost)
	if errors.Is(err, management.ErrNotFound) {
		return nil
	}
	if len(names) == 0 {
		return err
	}
	cluster := newSnapshot()
	if err := o.lookAtNodes(ctx, cluster); err != nil {
		return err
	}
	for _, name := range names {
		if q, ok := queues[name]; ok && len(site.MissingFrom(q.Members, cluster.up)) == 0 {
			q.Leader = ""
			queues[name] = q
		}
	}
	return nil
}

// applyLeaders replaces the leaders and members from the statistics with the current ones.
func (s *snapshot) applyLeaders() {
	for name, q := range s.queue {
		s.queue[name] = s.withLeader(q)
	}
	for names, q := range s.entries {
		s.entries[names] = s.withLeader(q)
	}
}

func (s *snapshot) withLeader(q management.Queue) management.Queue {
	current, ok := s.quorum[q.Name]
	if !ok {
		return q
	}
	if v, ok := site.ParseVersion(s.version); ok && !v.Before(3, 13, 0) {
		// In these versions, only the statistics show a stopped member on a running node.
		current.Online = site.MissingFrom(site.MissingFrom(q.Online, q.Members), current.Online)
	}
	q.Leader, q.Members, q.Online = current.Leader, current.Members, current.Online
	return q
}

// isStopped tells whether a quorum queue lacks a leader or a majority. Reading it blocks for up to
// a minute.
func (s *snapshot) isStopped(queue string) bool {
	q := s.quorum[queue]
	return len(q.Members) > 0 && q.Leader == "" || lacksMajority(q)
}

// readingCanBlock tells whether queues may not answer. A node that the API shows as down can be cut
// off from the others, and still accept our connection.
func (s *snapshot) readingCanBlock() bool {
	return len(s.down) > 0 || len(s.uncounted) > 0 || slices.ContainsFunc(slices.Collect(maps.Keys(s.ready)), s.isStopped)
}
