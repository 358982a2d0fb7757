package snapshot

import (
	"context"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// readTotals reads the numbers that replace the statistics. It can fail while a queue hangs.
func readTotals(ctx context.Context, client *broker.Client, s *Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, client.Session.DialTimeout/2)
	defer cancel()
	var err error
	if s.Broker.totals, err = client.Management.Totals(ctx, client.VHost); err != nil {
		s.Unseen = append(s.Unseen, "messages that are stuck, being read or in holding queues: "+err.Error())
	}
}

// withTotals adds the totals to a queue without statistics.
func (s *Snapshot) withTotals(q management.Queue) management.Queue {
	t := s.Broker.totals[q.Name]
	if t.Messages == nil || t.Ready == nil || t.Unacknowledged == nil {
		return q
	}
	q.Messages, q.Ready, q.Unacknowledged = t.Messages, t.Ready, t.Unacknowledged
	// The rest are dead letters in levels and entries. A holding queue also has delayed messages.
	if q.Type == string(ladder.Quorum) && q.Arguments["x-message-ttl"] != nil {
		q.DeadLettering = new(max(0, *t.Messages-*t.Ready-*t.Unacknowledged))
	}
	return q
}

// listQueues lists the queues whose names match a pattern, with their numbers.
func listQueues(ctx context.Context, client *broker.Client, s *Snapshot, pattern string) ([]management.Queue, error) {
	queues, err := client.Management.Queues(ctx, client.VHost, pattern)
	for i, q := range queues {
		queues[i] = s.withTotals(q)
	}
	return queues, err
}

// reportMissingStatistics lists the facts that nothing but statistics shows.
func (s *Snapshot) reportMissingStatistics() {
	if !s.Broker.statisticsOff {
		return
	}
	const why = ": the broker collects no statistics (management_agent.disable_metrics_collector or management.disable_stats)"
	s.Unseen = append(s.Unseen, "the broker's uptime, consumers, the age of messages, and a few stuck messages without a visible cause"+why)
	if len(s.Holding.Queues) > 0 {
		s.Unseen = append(s.Unseen, "stuck messages in the holding queues"+why)
	}
}

// Unacknowledged returns how many of a queue's messages a reader holds or a delayed retry hides.
// The statistics are older than AMQP's count, so it subtracts those that may be ready again.
func (s *Snapshot) Unacknowledged(queue string) int64 {
	q := s.Queue[queue]
	ready, _ := s.Depth(queue)
	back := max(0, OrZero(ready)-OrZero(q.Ready))
	return max(0, OrZero(q.Unacknowledged)+OrZero(q.Delayed)-back)
}

// Taken is [Snapshot.Unacknowledged] for a failed or parking queue. A reader holds all that it has read,
// and is often done before the statistics show that. The queue would look empty meanwhile.
func (s *Snapshot) Taken(queue string) int64 {
	if !slices.Contains(s.Depths.Consumed, queue) {
		return s.Unacknowledged(queue)
	}
	return max(s.Unacknowledged(queue), OrZero(s.Queue[queue].Messages)-s.Depths.Ready[queue])
}

// CountUnreadable returns the number of a queue's messages that are held, or hidden by a delayed
// retry.
func (s *Snapshot) CountUnreadable(q management.Queue) (int64, error) {
	q = s.withTotals(q)
	return q.Held() + OrZero(q.Delayed), nil
}

// OrZero counts an unknown number as 0.
func OrZero(n *int64) int64 {
	if n == nil {
		return 0
	}
	return *n
}
