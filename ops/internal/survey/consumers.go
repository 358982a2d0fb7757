package survey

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

// Consumers describes the users' queues.
type Consumers struct {
	Queues []management.Queue // those that are bound or paused; nil without the management API
	// Paused has the paused queues. One that does not exist has no Name.
	Paused map[entry.Names]management.Queue
}

// lookAtConsumerQueues reads the users' queues that are bound or paused. It makes two listings at
// most, however many there are.
func lookAtConsumerQueues(ctx context.Context, at *site.Site, s *Snapshot) error {
	paused, err := listPaused(ctx, at)
	if err != nil {
		return err
	}
	wanted := namesOfBound(at, s)
	for _, names := range paused {
		if wanted[names] == "" {
			wanted[names] = names.Target()
		}
	}
	found, err := findQueues(ctx, at, s, wanted)
	if err != nil {
		return err
	}
	s.Consumers.Queues, s.Consumers.Paused = []management.Queue{}, map[entry.Names]management.Queue{}
	for names, name := range wanted {
		q, exists := found[names]
		isPaused := slices.Contains(paused, names)
		if isPaused {
			s.Consumers.Paused[names] = q
		}
		if !exists {
			q.Name = name
		}
		if exists || isPaused && name != "" {
			s.Consumers.Queues = append(s.Consumers.Queues, q)
		}
	}
	slices.SortFunc(s.Consumers.Queues, func(a, b management.Queue) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

func listPaused(ctx context.Context, at *site.Site) (paused []entry.Names, err error) {
	prefix := regexp.QuoteMeta(string(entry.Names{Ladder: at.Ladder.String()}.Paused()))
	marks, err := at.Management.Names(ctx, "exchanges", at.VHost, regexp.MustCompile("^"+prefix))
	for _, mark := range marks {
		if names, ok := entry.ParsePaused(at.Ladder.String(), mark); ok {
			paused = append(paused, names)
		}
	}
	return paused, err
}

// namesOfBound returns the users' queues that the delivery exchange leads to. A name is "" if only
// its hash is known.
func namesOfBound(at *site.Site, s *Snapshot) map[entry.Names]string {
	bound := map[entry.Names]string{}
	for _, b := range s.Bindings[at.Ladder.DeliveryExchange()] {
		names, entered := entryIn(at.Ladder.String(), b)
		switch {
		case entered && bound[names] == "":
			bound[names] = names.Target()
		case b.DestinationType == string(ladder.ToQueue) && !at.OwnsQueue(b.Destination):
			bound[entry.Of(at.Ladder.String(), b.Destination)] = b.Destination
		}
	}
	return bound
}

// findQueues returns the wanted queues that exist, and maybe others. It lists those that the
// snapshot lacks.
func findQueues(ctx context.Context, at *site.Site, s *Snapshot, wanted map[entry.Names]string) (map[entry.Names]management.Queue, error) {
	found := map[entry.Names]management.Queue{}
	var lacking []string
	for names, name := range wanted {
		if q, ok := s.Queue[name]; ok {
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
	listed, err := listQueues(ctx, at, s, pattern)
	for _, q := range listed {
		found[entry.Of(at.Ladder.String(), q.Name)] = q
	}
	return found, err
}
