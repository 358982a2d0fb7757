package snapshot

import (
	"context"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// readTotals reads message counts directly from the queues, for a broker that collects no
// statistics. The request can fail while a queue hangs.
func readTotals(ctx context.Context, client *broker.Client, s *Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout(ctx, client))
	defer cancel()
	var err error
	if s.Broker.totals, err = client.Management.Totals(ctx, client.VHost); err != nil {
		s.Unchecked = append(s.Unchecked, "messages that are stuck, being read or in holding queues: "+err.Error())
	}
}

// withTotals returns q with the counts from readTotals, if there are any.
func (s *Snapshot) withTotals(q management.Queue) management.Queue {
	t := s.Broker.totals[q.Name]
	if t.Messages == nil || t.Ready == nil || t.Unacknowledged == nil {
		return q
	}
	q.Messages = t.Messages
	q.Ready = t.Ready
	q.Unacknowledged = t.Unacknowledged
	// In the ladder's queues with a TTL, a message that is neither ready nor unacknowledged is a
	// dead letter. In other queues it could also be a message that RabbitMQ delays natively.
	if q.Type == string(ladder.Quorum) && q.Arguments["x-message-ttl"] != nil {
		q.DeadLettering = new(max(0, *t.Messages-*t.Ready-*t.Unacknowledged))
	}
	return q
}

func listQueues(ctx context.Context, client *broker.Client, s *Snapshot, pattern string) ([]management.Queue, error) {
	queues, err := client.Management.Queues(ctx, client.VHost, pattern)
	for i, q := range queues {
		queues[i] = s.withTotals(q)
	}
	return queues, err
}

// If statistics are off, reportMissingStatistics adds the checks that need them to s.Unchecked.
func (s *Snapshot) reportMissingStatistics() {
	if !s.Broker.statisticsOff {
		return
	}
	const why = ": the broker collects no statistics (management_agent.disable_metrics_collector or management.disable_stats)"
	s.Unchecked = append(s.Unchecked, "the broker's uptime, consumers, the age of messages, and a few stuck messages without a visible cause"+why)
	if len(s.Holding.Queues) > 0 {
		s.Unchecked = append(s.Unchecked, "stuck messages in the holding queues"+why)
	}
}

// Unacknowledged returns how many of a queue's messages are unacknowledged or in a delayed retry.
// The count comes from the statistics, which lag. If AMQP shows more ready messages than the
// statistics do, Unacknowledged assumes that the extra messages were requeued, and subtracts them.
func (s *Snapshot) Unacknowledged(queue string) int64 {
	q := s.Queue[queue]
	ready, _ := s.Depth(queue)
	back := max(0, optional.OrZero(ready)-optional.OrZero(q.Ready))
	return max(0, optional.OrZero(q.Unacknowledged)+optional.OrZero(q.Delayed)-back)
}

// BeingRead is like [Snapshot.Unacknowledged], but for a failed queue or a parking queue. While an
// operator lists such a queue, its messages are unacknowledged, often too briefly for the
// statistics to notice. The queue would then look empty. So if the queue has a consumer, BeingRead
// counts every message that is not ready.
func (s *Snapshot) BeingRead(queue string) int64 {
	if !slices.Contains(s.Depths.WithConsumers, queue) {
		return s.Unacknowledged(queue)
	}
	return max(s.Unacknowledged(queue), optional.OrZero(s.Queue[queue].Messages)-s.Depths.Ready[queue])
}

// CountUnreadable returns how many of a queue's messages are unacknowledged, being dead-lettered,
// or in a delayed retry.
func (s *Snapshot) CountUnreadable(q management.Queue) (int64, error) {
	q = s.withTotals(q)
	return q.Held() + optional.OrZero(q.Delayed), nil
}
