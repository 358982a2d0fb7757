package ops

import (
	"cmp"
	"context"
	"fmt"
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
	// Waiting is the number of ready messages in its levels. It is nil if unknown.
	Waiting *int64 `json:"waiting,omitempty"`
}

func newSibling(l *ladder.Ladder, parked *int64, limited bool) Sibling {
	return Sibling{Name: l.String(), Ladder: l, Parking: Parking{Queue: l.ParkingQueue(), Exists: true, Ready: parked, Limited: limited}}
}

// parkingQueues returns the parking queues of all ladders that have this library's format.
func (o *Operator) parkingQueues(ctx context.Context) ([]management.Queue, error) {
	return o.management.Queues(ctx, o.vhost, `\.[0-9]+x[0-9]+(ms|s|m|h)\.parking$`)
}

// siblingsAmong finds the siblings by their parking queues. The snapshot must have the policies.
func (o *Operator) siblingsAmong(s *snapshot, queues []management.Queue) (siblings []Sibling) {
	for _, q := range queues {
		if l, ok := o.siblingWith(q); ok {
			siblings = append(siblings, newSibling(l, q.Ready, s.limitsDeliveries(q)))
		}
	}
	return siblings
}

// siblingWith returns the sibling that has a parking queue.
func (o *Operator) siblingWith(parking management.Queue) (*ladder.Ladder, bool) {
	if !o.format.sized || parking.Name == o.ladder.ParkingQueue() {
		return nil, false
	}
	config := o.ladder.Config()
	config.QueueType = cmp.Or(ladder.QueueType(parking.Type), config.QueueType)
	shape, unit := strings.TrimSuffix(strings.TrimPrefix(parking.Name, config.Name+"."), ".parking"), ""
	// The comparison of names below catches parse errors.
	_, _ = fmt.Sscanf(shape, "%dx%s", &config.Levels, &unit)
	config.Unit, _ = time.ParseDuration(unit)
	l, err := ladder.New(config)
	return l, err == nil && l.ParkingQueue() == parking.Name
}

// count counts the messages by AMQP, whose numbers are current. It just stops at an error, because
// the user may have permissions for one ladder only.
func (s *Sibling) count(ctx context.Context, with *session.Session) {
	parked, err := depthOf(ctx, with, s.Parking.Queue)
	if err != nil {
		return
	}
	s.Parking.Ready = &parked
	var waiting int64
	for k := range s.Ladder.Config().Levels {
		ready, err := depthOf(ctx, with, s.Ladder.Level(k))
		if err != nil {
			return
		}
		waiting += ready
	}
	s.Waiting = &waiting
}

// earlyLevels is the default number of levels in early versions.
const earlyLevels = 20

// lookForEarlyDefault looks for the only sibling that can be guessed without the management API:
// the ladder that the same configuration had in early versions.
func (o *Operator) lookForEarlyDefault(ctx context.Context, with *session.Session, s *snapshot) {
	config := o.ladder.Config()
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
		s.siblings[0].count(ctx, with)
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
