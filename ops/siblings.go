package ops

import (
	"context"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/ops/internal/survey"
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

// sampleSiblings reads a few parked messages of each sibling, where that is harmless.
func (o *Operator) sampleSiblings(ctx context.Context, s *survey.Snapshot, into parkedSamples) {
	for _, sibling := range s.Siblings {
		if sibling.Limited || survey.OrZero(sibling.Parked) == 0 {
			continue
		}
		queue := sibling.Ladder.ParkingQueue()
		var err error
		if into[queue], err = o.For(sibling.Ladder).ListParked(ctx, sampleSize); err != nil {
			s.Unseen = append(s.Unseen, "a sample of the messages in "+queue+": "+err.Error())
		}
	}
}

// checkSiblings reports each sibling, with its parked messages.
func (d *diagnosis) checkSiblings() {
	for _, sibling := range d.snapshot.Siblings {
		if sibling.Orphan {
			continue // HoldingOrphaned reports it
		}
		problem := "It has the same name as this ladder, but another unit or number of levels. Messages in it are not in this ladder."
		if ready := sibling.Parked; ready != nil && *ready > 0 {
			problem += " " + messages(*ready) + " in its parking queue."
		}
		remedy := "When none uses it, move its messages or wait until it is empty, then remove it."
		if command, ok := commandline.Migrate(sibling.Ladder, d.ladder); ok {
			remedy = "To replace it with this ladder and keep its messages, run " + command + "."
		}
		d.add(Warning, OtherGeometry, "ladder "+sibling.Ladder.String(), problem, "If programs still use it, give all of them the same unit and levels. "+remedy)
	}
}
