package consume

import (
	"context"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
)

// A quorum queue takes back the deliveries that are in flight at a cancel or a channel close. From
// RabbitMQ 4.3 on, that deletes a dead letter whose count is past the delivery limit already. This
// file lets deliveries arrive before a subscription ends, so that such messages can be copied.

// longestFlightTime limits the wait for deliveries if some may be past the limit.
const longestFlightTime = time.Second

// awaitDeliveries waits for the deliveries in flight. The caller must have delayed the acks, and
// must take care of the deliveries that are returned. Others can remain in s.deliveries. If
// some may be past the limit, the wait goes on after ctx has ended, because a shutdown ends ctx.
func (s *subscription) awaitDeliveries(ctx context.Context) (arrived []amqp.Delivery) {
	if !s.mayGetPastLimit() {
		_ = await.Sleep(ctx, quietPeriod)
		return nil
	}
	for began := time.Now(); ; {
		wait := s.maxFlightTime
		if !s.sawHighCount {
			wait = min(wait, quietPeriod)
		}
		select {
		case raw, open := <-s.deliveries:
			if !open {
				return arrived
			}
			s.noteCount(&raw)
			arrived = append(arrived, raw)
		case <-time.After(wait - time.Since(began)):
			return arrived
		}
	}
}

// keepDeliveries is like awaitDeliveries, for a subscription that starts no more handlers. It
// leaves the messages for takeUnstarted.
func (s *subscription) keepDeliveries(ctx context.Context) {
	for _, raw := range s.awaitDeliveries(ctx) {
		j, _ := s.newJob(raw)
		s.inbox.jobs = append(s.inbox.jobs, j)
	}
}

func (s *subscription) noteCount(raw *amqp.Delivery) {
	if s.mayBePastLimit(raw) {
		s.sawHighCount = true
	}
}

// mayGetPastLimit reports whether a delivery in flight could have a count that is past the limit.
func (s *subscription) mayGetPastLimit() bool {
	return s.deadLettersKeepCount && (!s.seemsClassic || s.sawHighCount)
}

// stopDeliveries makes sure that no message that is past the limit is in flight. It delays acks and
// requeues, because each of them would make the broker send another message.
func (s *subscription) stopDeliveries() {
	if s.cancelled.Load() || !s.mayGetPastLimit() {
		return
	}
	s.acks.delay()
	s.delayedRequeues.enable()
	if s.preserveOrder && s.acks.waiting() < s.prefetch {
		s.acks.flush() // the subscription may end without a cancel, so these acks can't come later
	}
	s.keepDeliveries(s.contexts.Channel)
}
