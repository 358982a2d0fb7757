package ledger

import (
	"context"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// unfinished counts the messages that the replicas still have to handle.
func (r *run) unfinished() int {
	return r.count(func(a *account, m *record) bool { return m.missing() && m.kind != poison || a.missingAtNeighbour(m) })
}

// mayBeHeldByBroker reports whether a level may be keeping an expired message from its next queue.
// RabbitMQ 3.10.8 can do so after a restart, and has done so while an operator was reading the level.
func (r *run) mayBeHeldByBroker() bool {
	return r.unfinished() > 0 && (r.restart() != noRestart || r.has[migrate] || r.has[realign])
}

func (r *run) count(matches func(*account, *record) bool) (n int) {
	r.account.update(func(a *account) {
		for _, m := range a.records {
			if matches(a, m) {
				n++
			}
		}
	})
	return n
}

// drain lets the replicas work until they have finished all messages, or none for maxWait.
func (r *run) drain() {
	for left := r.unfinished(); left > 0; left = r.unfinished() {
		progressed := testwait.Poll(maxWait, func() bool {
			r.collect(failedQueue, deadQueue)
			return r.unfinished() < left
		})
		if !progressed {
			return
		}
	}
}

// finish stops the replicas, and collects the messages and duplicates that are left.
func (r *run) finish(ctx context.Context) {
	r.awaitHealth()
	r.stopAll()
	final, all := []string{workQueue, failedQueue, deadQueue}, []string{}
	for _, l := range r.ladders {
		final = append(final, l.ParkingQueue())
		for _, q := range l.Topology().Queues {
			if q.Arguments["x-message-ttl"] != nil {
				all = append(all, q.Name)
			}
		}
	}
	all = append(all, final...)
	missing := func(_ *account, m *record) bool { return m.missing() }
	testwait.Poll(testwait.Limit, func() bool { // the checks report the messages that don't appear
		r.collect(final...)
		return r.count(missing) == 0 && !slices.ContainsFunc(all, r.hasMessages)
	})
	if r.has[journal] {
		if err := r.retry(ctx, "reading the journal", r.checkJournal); err != nil {
			r.violate(stepFailed, "%v", err)
		}
	}
}

func (r *run) hasMessages(queue string) (has bool) {
	_ = r.withChannel(func(ch *amqp.Channel) error { // a missing queue has none
		q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		has = q.Messages > 0
		return err
	})
	return has
}

// collect subscribes to queues, and adds their messages to the account until the run is closed. Call
// it repeatedly, because a failed queue may not exist before the first failure.
func (r *run) collect(queues ...string) {
	for _, queue := range queues {
		if ch := r.collectors[queue]; ch != nil && !ch.IsClosed() {
			continue
		}
		ch, err := r.channel()
		if err != nil {
			r.symptom("collecting "+queue, err)
			return
		}
		if deliveries, err := ch.Consume(queue, "", false, false, false, false, nil); err == nil {
			r.collectors[queue] = ch
			r.collecting.Go(func() { r.receive(queue, deliveries) })
		}
	}
}

func (r *run) receive(queue string, deliveries <-chan amqp.Delivery) {
	for raw := range deliveries {
		d := r.operator.Load().Ladder().ParseDelivery(raw)
		r.account.update(func(a *account) {
			m := a.record(d.MessageId)
			a.note(m.id, "is found in %s: attempt %d, failure %v, deaths %v", queue, d.Attempt, d.Failure, d.Deaths)
			a.checkFound(m, queue, d)
			m.ends = append(m.ends, queue)
		})
		_ = raw.Ack(false) // it fails only at a restart of the broker, or at the end
	}
}

// checkJournal checks that the journal lists no retry and no hold that has ended.
func (r *run) checkJournal(ctx context.Context) error {
	j, err := r.operator.Load().JournalReader(time.Time{}).Read(ctx)
	if err != nil {
		return err
	}
	r.account.update(func(a *account) {
		if len(a.faults) > 0 || j.Dropped > 0 { // notes can be missing
			return
		}
		for n := range j.Retries(ops.Query{}) {
			if m := a.record(n.MessageID); !slices.Contains(m.ends, deadQueue) && !slices.Contains(m.ends, workQueue) {
				a.violate(staleJournal, m.id, "it ended as %v, but is listed as %s", m.ends, n.Kind)
			}
		}
		if holds := j.Holds(ops.Query{}); len(holds) > 0 {
			a.violate(staleJournal, "", "holds are left: %+v", holds)
		}
	})
	return nil
}
