package ops

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// lookAtConsumerQueues reads the users' queues that are bound or paused. It makes two listings at
// most, however many there are.
func (o *Operator) lookAtConsumerQueues(ctx context.Context, s *snapshot) error {
	paused, err := o.listPaused(ctx)
	if err != nil {
		return err
	}
	wanted := o.namesOfBound(s)
	for _, names := range paused {
		if wanted[names] == "" {
			wanted[names] = names.Target()
		}
	}
	found, err := o.findQueues(ctx, s, wanted)
	if err != nil {
		return err
	}
	s.consumerQueues, s.paused = []ConsumerQueue{}, map[entry.Names]management.Queue{}
	for names, name := range wanted {
		q, exists := found[names]
		isPaused := slices.Contains(paused, names)
		if isPaused {
			s.paused[names] = q
		}
		if exists {
			name = q.Name
		}
		if exists || isPaused && name != "" {
			s.consumerQueues = append(s.consumerQueues, ConsumerQueue{
				Queue: name, Ready: q.Ready, Unacknowledged: q.Unacknowledged, Consumers: q.Consumers, Paused: isPaused,
			})
		}
	}
	slices.SortFunc(s.consumerQueues, func(a, b ConsumerQueue) int { return strings.Compare(a.Queue, b.Queue) })
	return nil
}

func (o *Operator) listPaused(ctx context.Context) (paused []entry.Names, err error) {
	prefix := regexp.QuoteMeta(string(entry.Names{Ladder: o.site.Ladder.String()}.Paused()))
	marks, err := o.site.Management.Names(ctx, "exchanges", o.site.VHost, regexp.MustCompile("^"+prefix))
	for _, mark := range marks {
		if names, ok := entry.ParsePaused(o.site.Ladder.String(), mark); ok {
			paused = append(paused, names)
		}
	}
	return paused, err
}

// namesOfBound returns the users' queues that the delivery exchange leads to. A name is "" if only
// its hash is known.
func (o *Operator) namesOfBound(s *snapshot) map[entry.Names]string {
	bound := map[entry.Names]string{}
	for _, b := range s.bindings[o.site.Ladder.DeliveryExchange()] {
		names, entered := entryIn(o.site.Ladder.String(), b)
		switch {
		case entered && bound[names] == "":
			bound[names] = names.Target()
		case b.DestinationType == string(ladder.ToQueue) && !o.ownsQueue(b.Destination):
			bound[entry.Of(o.site.Ladder.String(), b.Destination)] = b.Destination
		}
	}
	return bound
}

// findQueues returns the wanted queues that exist, and maybe others. It lists those that the
// snapshot lacks.
func (o *Operator) findQueues(ctx context.Context, s *snapshot, wanted map[entry.Names]string) (map[entry.Names]management.Queue, error) {
	found := map[entry.Names]management.Queue{}
	var lacking []string
	for names, name := range wanted {
		if q, ok := s.queue[name]; ok {
			found[names] = q
		} else if names.Target() != "" {
			lacking = append(lacking, regexp.QuoteMeta(name)+"$")
		} else {
			lacking = append(lacking, ".") // the broker cannot match a hash, nor every unusual name
		}
	}
	if len(lacking) == 0 {
		return found, nil
	}
	pattern := site.AnyOf(lacking...)
	if len(pattern) > longestPattern {
		pattern = "."
	}
	listed, err := o.listQueues(ctx, s, pattern)
	for _, q := range listed {
		found[entry.Of(o.site.Ladder.String(), q.Name)] = q
	}
	return found, err
}
