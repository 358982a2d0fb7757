package ops

import (
	"cmp"
	"context"
	"errors"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// lookAtTotals reads the numbers that replace the statistics. It can fail while a queue hangs.
func (o *Operator) lookAtTotals(ctx context.Context, s *snapshot) {
	ctx, cancel := context.WithTimeout(ctx, o.site.Session.DialTimeout/2)
	defer cancel()
	var err error
	if s.totals, err = o.site.Management.Totals(ctx, o.site.VHost); err != nil {
		s.unseen = append(s.unseen, "messages that are stuck, being read or in holding queues: "+err.Error())
	}
}

// counted adds the totals to a queue without statistics.
func (s *snapshot) counted(q management.Queue) management.Queue {
	t := s.totals[q.Name]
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
func (o *Operator) listQueues(ctx context.Context, s *snapshot, pattern string) ([]management.Queue, error) {
	queues, err := o.site.Management.Queues(ctx, o.site.VHost, pattern)
	for i, q := range queues {
		queues[i] = s.counted(q)
	}
	return queues, err
}

// nameMissingStatistics lists the facts that nothing but statistics shows.
func (s *snapshot) nameMissingStatistics() {
	if !s.statisticsOff {
		return
	}
	const why = ": the broker collects no statistics (management_agent.disable_metrics_collector or management.disable_stats)"
	s.unseen = append(s.unseen, "the broker's uptime, consumers, the age of messages, and a few stuck messages without a visible cause"+why)
	if len(s.holding) > 0 {
		s.unseen = append(s.unseen, "stuck messages in the holding queues"+why)
	}
}

// unacknowledged returns how many of a queue's messages a reader holds or a delayed retry hides. The
// statistics are older than AMQP's count, so it subtracts those that may be ready again.
func (s *snapshot) unacknowledged(queue string) int64 {
	q := s.queue[queue]
	ready, _ := s.depth(queue)
	back := max(0, orZero(ready)-orZero(q.Ready))
	return max(0, orZero(q.Unacknowledged)+orZero(q.Delayed)-back)
}

func orZero(n *int64) int64 {
	if n == nil {
		return 0
	}
	return *n
}

// mostRecounted limits the failed queues that AMQP counts although the management API has a number.
const mostRecounted = 50

// failedToCount returns the failed queues without a valid number, and the fullest of the others.
func (s *snapshot) failedToCount() (unknown, fullest []string) {
	for _, q := range s.failed {
		if s.queue[q.Queue].Ready == nil || s.isStopped(q.Queue) {
			unknown = append(unknown, q.Queue)
		} else {
			fullest = append(fullest, q.Queue)
		}
	}
	slices.SortStableFunc(fullest, func(a, b string) int { return cmp.Compare(orZero(s.queue[b].Messages), orZero(s.queue[a].Messages)) })
	return unknown, fullest[:min(len(fullest), mostRecounted)]
}

// recount replaces the statistics of queues with current numbers. It stops if the user lacks a
// permission, because the broker logs each refusal.
func (o *Operator) recount(ctx context.Context, with *session.Session, s *snapshot, names []string) error {
	for _, name := range names {
		state, err := o.count(ctx, with, s, name)
		switch refused, ok := site.Refusal(err); {
		case err == nil:
			s.ready[name] = int64(state.Messages)
		case errors.Is(err, site.ErrUncounted):
		case !ok || ctx.Err() != nil:
			return site.During(ctx, "look into queue "+name, err)
		case refused.Code == amqp.AccessRefused:
			return nil
		}
	}
	return nil
}

// countFailed gives the failed queues their latest numbers.
func (s *snapshot) countFailed() {
	for i, q := range s.failed {
		ready, _ := s.depth(q.Queue)
		s.failed[i].Ready, s.failed[i].Unacknowledged = orZero(ready), s.unacknowledged(q.Queue)
	}
}
