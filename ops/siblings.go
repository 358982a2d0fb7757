package ops

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Sibling is another ladder with the same name, but another unit or number of levels. Usually one
// of the two replaces the other.
type Sibling struct {
	// Name is the prefix of its object names, such as "ladder.20x1s".
	Name string `json:"ladder"`
	// Ladder is the other ladder; see [Operator.For].
	Ladder *ladder.Ladder `json:"-"`
	// Parking is its parking queue.
	Parking Parking `json:"parking"`
	// Waiting is the number of ready messages in its levels. With the management API, it includes
	// the messages in its holding and entry queues. It is nil if unknown.
	Waiting *int64 `json:"waiting,omitempty"`
}

func newSibling(l *ladder.Ladder, parked *int64, limited bool) Sibling {
	return Sibling{Name: l.String(), Ladder: l, Parking: Parking{Queue: l.ParkingQueue(), Exists: true, Ready: parked, Limited: limited}}
}

// siblingsIn finds the siblings by their parking queues, or by holding queues that still have
// messages. The snapshot must have the policies.
func (o *Operator) siblingsIn(s *snapshot) (siblings []Sibling) {
	for _, q := range s.listed {
		l, ok := o.siblingWith(q)
		switch {
		case !ok || slices.ContainsFunc(siblings, func(found Sibling) bool { return found.Name == l.String() }):
		case q.Name == l.ParkingQueue():
			siblings = append(siblings, newSibling(l, q.Ready, s.readingHarms(q)))
		case !s.isListed(l.ParkingQueue()) && s.heldBy(l) > 0:
			orphan := newSibling(l, new(int64), false)
			orphan.Parking.Exists, orphan.Waiting = false, new(s.heldBy(l))
			siblings = append(siblings, orphan)
		}
	}
	return siblings
}

// siblingWith returns the sibling that has a parking or holding queue.
func (o *Operator) siblingWith(q management.Queue) (*ladder.Ladder, bool) {
	name := strings.TrimSuffix(q.Name, path.Ext(q.Name))
	if !o.site.Format.Sized || name == o.site.Ladder.String() {
		return nil, false
	}
	config := o.site.Ladder.Config()
	config.QueueType = cmp.Or(ladder.QueueType(q.Type), config.QueueType)
	shape, unit := strings.TrimPrefix(name, config.Name+"."), ""
	// The comparison of names below catches parse errors.
	_, _ = fmt.Sscanf(shape, "%dx%s", &config.Levels, &unit)
	config.Unit, _ = time.ParseDuration(unit)
	l, err := ladder.New(config)
	return l, err == nil && l.String() == name
}

// countSibling counts the messages by AMQP, whose numbers are current. It just stops at an error,
// because the user may have permissions for one ladder only.
func (o *Operator) countSibling(ctx context.Context, with *session.Session, s *snapshot, sibling *Sibling) {
	if !sibling.Parking.Exists {
		return
	}
	parking, err := o.count(ctx, with, s, sibling.Parking.Queue)
	if err != nil {
		return
	}
	sibling.Parking.Ready = new(int64(parking.Messages))
	waiting := s.heldBy(sibling.Ladder) + s.inEntries[sibling.Name]
	for k := range sibling.Ladder.Config().Levels {
		level, err := o.count(ctx, with, s, sibling.Ladder.Level(k))
		if err != nil {
			return
		}
		waiting += int64(level.Messages)
	}
	sibling.Waiting = &waiting
}

// earlyLevels is the default number of levels in early versions.
const earlyLevels = 20

// lookForEarlyDefault looks for the only sibling that can be guessed without the management API:
// the ladder that the same configuration had in early versions.
func (o *Operator) lookForEarlyDefault(ctx context.Context, with *session.Session, s *snapshot) {
	config := o.site.Ladder.Config()
	if config.Levels != ladder.DefaultLevels {
		return
	}
	config.Levels = earlyLevels
	l, err := ladder.New(config)
	if err != nil {
		return
	}
	if ready, err := depthOf(ctx, with, l.ParkingQueue()); err == nil {
		s.siblings = []Sibling{newSibling(l, &ready, config.QueueType == ladder.Quorum)}
		o.countSibling(ctx, with, s, &s.siblings[0])
	}
}

// sampleSiblings reads a few parked messages of each sibling, where that is harmless.
func (o *Operator) sampleSiblings(ctx context.Context, s *snapshot) {
	for i, sibling := range s.siblings {
		parking := &s.siblings[i].Parking
		if parking.Limited || parking.Ready == nil || *parking.Ready == 0 {
			continue
		}
		var err error
		if parking.Sample, err = o.For(sibling.Ladder).ListParked(ctx, sampleSize); err != nil {
			s.unseen = append(s.unseen, "a sample of the messages in "+parking.Queue+": "+err.Error())
		}
	}
}

// checkSiblings reports each sibling, with its parked messages.
func (d *diagnosis) checkSiblings() {
	for _, sibling := range d.snapshot.siblings {
		if !sibling.Parking.Exists {
			continue // HoldingOrphaned reports it
		}
		problem := "It has the same name as this ladder, but another unit or number of levels. Messages in it are not in this ladder."
		if ready := sibling.Parking.Ready; ready != nil && *ready > 0 {
			problem += " " + messages(*ready) + " in its parking queue."
		}
		remedy := "When none uses it, move its messages or wait until it is empty, then remove it."
		if command, ok := commandline.Migrate(sibling.Ladder, d.ladder); ok {
			remedy = "To replace it with this ladder and keep its messages, run " + command + "."
		}
		d.add(Warning, OtherGeometry, "ladder "+sibling.Name, problem, "If programs still use it, give all of them the same unit and levels. "+remedy)
	}
}
