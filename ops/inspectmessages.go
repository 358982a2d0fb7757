package ops

import (
	"context"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// parkedSamples has the first few messages of parking queues, by queue.
type parkedSamples map[string][]Parked

// sampleSize is how many parked messages a report shows.
const sampleSize = 5

// sampleParked reads a few parked messages, unless reading could drop or hide them.
func (o *Operator) sampleParked(ctx context.Context, s *snapshot.Snapshot, into parkedSamples) error {
	name := o.client.Ladder.ParkingQueue()
	const what = "a sample of the parked messages: "
	switch {
	case s.Depths.Ready[name] == 0:
		return nil
	case !s.Managed && o.client.Ladder.Config().QueueType == ladder.Quorum:
		s.Unseen = append(s.Unseen, what+"the queue may have a delivery limit, which only the management API shows, and each look would count")
		return nil
	case s.Managed && s.ReadingHarms(s.Queue[name]):
		s.Unseen = append(s.Unseen, what+"the queue has a delivery limit or a delayed retry, so a look could drop or hide messages")
		return nil
	}
	sample, err := o.withoutManagementAPI().ListParked(ctx, sampleSize)
	if err != nil && ctx.Err() == nil {
		s.Unseen = append(s.Unseen, what+err.Error())
		return nil
	}
	into[name] = sample
	return err
}

// sampleSiblings does the same as sampleParked for each other ladder with the same name.
func (o *Operator) sampleSiblings(ctx context.Context, s *snapshot.Snapshot, into parkedSamples) {
	for _, sibling := range s.Ladders.Siblings {
		if sibling.Limited || snapshot.OrZero(sibling.Parked) == 0 {
			continue
		}
		queue := sibling.Ladder.ParkingQueue()
		var err error
		if into[queue], err = o.For(sibling.Ladder).ListParked(ctx, sampleSize); err != nil {
			s.Unseen = append(s.Unseen, "a sample of the messages in "+queue+": "+err.Error())
		}
	}
}

// detectMessagesFromBeforeRestart records in s whether a waiting message was published before the
// broker started. It reads only the first message of each level, which has been there longest.
func (o *Operator) detectMessagesFromBeforeRestart(ctx context.Context, s *snapshot.Snapshot) error {
	if s.Broker.Started.IsZero() || !o.client.Format.Dated {
		return nil
	}
	return o.client.Connected(ctx, func(conn *session.Session) error {
		for k := range o.client.Ladder.Config().Levels {
			name := o.client.Ladder.Level(k)
			if s.Broker.Waited || s.Depths.Ready[name] == 0 || s.ReadingHarms(s.Queue[name]) {
				continue
			}
			if err := o.withoutManagementAPI().readQueueInSession(ctx, conn, name, func(r *reader.Reader) error {
				r.Most = 1
				raw, ok, err := r.Next(ctx)
				if !ok || err != nil {
					return err
				}
				r.Keep(raw)
				d := o.client.Ladder.ParseDelivery(raw)
				units, _, err := o.client.Ladder.ParseKey(raw.RoutingKey)
				if err == nil && units > 0 && !d.NotBefore.IsZero() {
					latest := d.NotBefore.Add(-time.Duration(units-1) * o.client.Ladder.Config().Unit) // delays are rounded up to units
					// Both estimates of the publish time can be too early: latest if slack
					// lengthened the delay, and the timestamp if the message was republished. So
					// both must agree.
					before := s.Broker.Started.Add(-broker.StatisticsAge)
					s.Broker.Waited = latest.Before(before) && raw.Timestamp.Before(before)
				}
				return nil
			}); err != nil {
				return err
			}
		}
		return nil
	})
}
