package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// unfinished counts the messages that the replicas still have to handle.
func (r *run) unfinished() int {
	return r.count(func(a *account, m *record) bool { return m.missing() && m.kind != poison || a.missingAtNeighbour(m) })
}

// mayBeHeldByBroker reports whether a level may be keeping an expired message from its next queue.
func (r *run) mayBeHeldByBroker() bool {
	return r.unfinished() > 0 && r.provokesHolding()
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

// drain lets the replicas work until they have finished all messages, or none for maxWait. It
// gives up sooner if the run has failed already, because the bystander has waited too long.
func (r *run) drain() {
	overdue := func() bool {
		return !r.provokesHolding() && r.count(func(a *account, m *record) bool { return m.watched && a.lateness(m) > maxLateness }) > 0
	}
	for left := r.unfinished(); left > 0 && !overdue(); left = r.unfinished() {
		progressed := testwait.Poll(maxWait, func() bool {
			r.collect(failedQueue, deadQueue)
			return r.unfinished() < left || overdue()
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
	var levelsErr error
	testwait.Poll(testwait.Limit, func() bool { // the checks report the messages that don't appear
		r.collect(final...)
		levelsErr = r.checkLevels(ctx)
		return levelsErr == nil && r.count(missing) == 0 && !slices.ContainsFunc(all, r.hasMessages)
	})
	if levelsErr != nil {
		r.violate(levelNotEmpty, "%v", levelsErr)
	}
	if r.has[journal] {
		if err := r.retry(ctx, "reading the journal", r.checkJournal); err != nil {
			r.violate(stepFailed, "%v", err)
		}
	}
}

// checkLevels returns an error if a level has messages. It asks the management API, because AMQP
// does not count the messages that a dead-letter worker holds.
func (r *run) checkLevels(ctx context.Context) error {
	if r.provokesHolding() && strings.HasPrefix(r.broker.Version(), "3.10.") {
		return nil // the broker may hold a duplicate
	}
	client, err := management.New(management.Config{URL: r.broker.ManagementURL()})
	if err != nil {
		return err
	}
	defer client.Close()
	var errs []error
	for _, l := range r.ladders {
		for k := range r.levelCount() {
			switch q, err := client.Queue(ctx, r.vhost, l.Level(k)); {
			case err != nil:
				return err
			case q.Messages == nil:
				errs = append(errs, fmt.Errorf("%s has no statistics", q.Name))
			case *q.Messages > 0:
				errs = append(errs, fmt.Errorf("%s has %d messages", q.Name, *q.Messages))
			}
		}
	}
	return errors.Join(errs...)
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
			if m.watched { // the copy for a deleted queue is parked
				a.checkDue(m, time.Now())
				return
			}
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
		if len(a.faults) > 0 || a.killedScans > 0 || j.Dropped > 0 { // notes can be missing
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
