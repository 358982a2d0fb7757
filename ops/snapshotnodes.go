package ops

import (
	"context"
	"time"
)

func (o *Operator) lookAtNodes(ctx context.Context, s *snapshot) error {
	nodes, err := o.site.Management.Nodes(ctx)
	if err != nil {
		return err
	}
	s.nodes = len(nodes)
	for _, n := range nodes {
		if started := s.at.Add(-time.Duration(n.Uptime) * time.Millisecond); n.Uptime > 0 && (s.started.IsZero() || started.Before(s.started)) {
			s.started = started
		}
		if n.Running {
			s.up = append(s.up, n.Name)
		} else {
			s.down = append(s.down, n.Name)
		}
	}
	return nil
}
