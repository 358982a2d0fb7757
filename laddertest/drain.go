package laddertest

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/relay"
)

// maxDeliveries limits the deliveries of one call of Drain or Advance. It is enough to retry a
// message every second for a day. It is a variable so that a test can lower it.
var maxDeliveries = 100_000

// One call of Drain delivers at most runLimitFactor * maxDeliveries runs (messages of recurring
// schedules). That is enough for a run every minute of a year (527,040).
const runLimitFactor = 10

// Drain delivers messages until none is waiting, and moves the virtual clock to the end of the last
// delivery. Messages in a queue without a consumer stay there. Before each delivery, Drain lets the
// other goroutines of the test run until they block.
//
// Drain also waits for the timers of package timertest. It does not wait for recurring schedules,
// which never end, but it delivers their runs (messages) that fall due meanwhile.
//
// Drain does not wait for the retries of these runs, or for messages and timers that the runs'
// handlers publish, schedule or move. A run can also stay in its queue, if the consumer has paused
// after [ladder.Unavailable] or has reached its RateLimit. The next call of Drain waits for all
// this remaining work.
//
// Drain fails the test after 100000 deliveries, including deferrals (see [Broker.Consume]), or a
// million runs. Use [Broker.Advance] if a handler retries or publishes without end, or keeps
// returning [ladder.Unavailable]. A handler cannot call Drain.
func (b *Broker) Drain() {
	b.t.Helper()
	b.deliverUntil("Drain", time.Time{})
}

// Advance moves the virtual clock forward by d and delivers all messages that fall due until then.
// The clock moves further if a handler sleeps past that time, or if a consumer must wait because it
// has deferred over 10000 messages at once. A negative d counts as zero. Advance fails the test
// after 100000 deliveries, not counting deferrals and runs of schedules.
func (b *Broker) Advance(d time.Duration) {
	b.t.Helper()
	b.deliverUntil("Advance", time.Now().Add(max(d, 0)))
}

// deliverUntil delivers messages until the given time. With the zero time, it delivers until no
// message is waiting. name is the calling method, for failure messages.
func (b *Broker) deliverUntil(name string, until time.Time) {
	b.t.Helper()
	drain, ok := b.startDelivering(until.IsZero())
	if !ok {
		b.t.Fatalf("laddertest: %s: already delivering messages; a handler cannot call it", name)
	}
	defer b.stopDelivering()
	if drain != 0 {
		until = time.Now() // the loop extends this limit while Drain has something to wait for
	}
	count := deliveryLimiter{t: b.t, ladder: b.ladder, method: name, draining: drain != 0}
	// Drain must wait for the runs that are already due. It does not wait for runs that carry its
	// own number, so send these with the number 0.
	b.sendTimers(0)
	var queued *entry // cached by drainMustWait, to avoid searching long queues repeatedly
	for {
		synctest.Wait()
		b.sendTimers(drain)
		q, e, due := b.nextDelivery(until)
		switch {
		case e != nil:
			count.add(q, e)
			if deferred := b.deliver(q, e); deferred {
				count.markDeferred(q, e)
			}
			if e == queued {
				queued = nil
			}
			if drain != 0 && e.origin.Drain != drain {
				until = time.Now()
			}
		case drain != 0 && b.drainMustWait(drain, &queued):
			b.sleep(earlier(due, b.nextTimer()))
			until = time.Now()
		case time.Now().Before(until):
			b.sleep(earlier(until, earlier(due, b.nextTimer())))
		default:
			return
		}
	}
}

// A deliveryLimiter fails the test if one call of Drain or Advance delivers too many messages.
type deliveryLimiter struct {
	t        *testing.T
	ladder   *ladder.Ladder
	method   string
	draining bool

	deliveries, runs int
	last             *entry // the last delivery that was not a run of a schedule
	hint             string // added to the failure message
}

func (c *deliveryLimiter) add(q *queue, e *entry) {
	c.t.Helper()
	switch {
	case e.origin.Run && c.draining && c.runs == runLimitFactor*maxDeliveries:
		c.t.Fatalf("laddertest: %s: stopped after %d runs of schedules: does a handler retry, publish or schedule without end?", c.method, c.runs)
	case e.origin.Run:
		c.runs++
	case c.deliveries == maxDeliveries:
		last := c.ladder.ParseDelivery(c.last.raw)
		c.t.Fatalf("laddertest: %s: stopped after %d deliveries; the last was message %q (destination %q) in queue %q, attempt %d: does its handler retry or publish without end?%s",
			c.method, c.deliveries, c.last.raw.MessageId, last.Destination, q.name, last.Attempt, c.hint)
	default:
		c.deliveries++
		c.last = e
	}
}

// markDeferred records that the last delivery was a deferral. Advance ends in spite of deferrals,
// because they take time. Drain must count them, or a customer key that stays down would keep it
// busy.
func (c *deliveryLimiter) markDeferred(q *queue, e *entry) {
	if c.draining {
		c.hint = fmt.Sprintf(" Drain also counts the deferrals of a held or limited key in queue %q: use Advance for a long wait.", q.name)
	} else if !e.origin.Run {
		c.deliveries--
	}
}

// earlier returns the earlier of two times. The zero time means never.
func earlier(a, b time.Time) time.Time {
	switch {
	case a.IsZero():
		return b
	case b.IsZero():
		return a
	case b.Before(a):
		return b
	}
	return a
}

// startDelivering begins a call of Drain or Advance. ok is false if such a call is already running.
// Each call of Drain gets a number, starting at 1. The result drain is that number, or 0 for
// Advance.
func (b *Broker) startDelivering(draining bool) (drain relay.Drain, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.delivering {
		return 0, false
	}
	b.delivering = true
	if draining {
		b.lastDrain++
		b.drain = b.lastDrain
		if len(b.waiting) > 0 {
			b.drainUntil = b.waiting[len(b.waiting)-1].due
		}
	}
	return b.drain, true
}

func (b *Broker) stopDelivering() {
	b.mu.Lock()
	b.delivering = false
	b.drain = 0
	callbacks := b.afterDelivering
	b.mu.Unlock()
	for _, f := range callbacks {
		f()
	}
}

// sleep moves the clock to the given time, or until a message is published or a timer changes.
func (b *Broker) sleep(until time.Time) {
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	select {
	case <-b.wakeup:
	case <-timer.C:
	}
}

// nextDelivery returns the next message that is ready and was due by the given time, and its queue.
// If there is none, both are nil, and the third result says when to try again: when a message falls
// due or a throttled consumer can continue. That time is zero if there is nothing to wait for.
func (b *Broker) nextDelivery(until time.Time) (*queue, *entry, time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.routeDue()
	var from *queue
	var wake time.Time
	for _, q := range b.queueList {
		if q.consumer == nil || len(q.entries) == 0 {
			continue
		}
		if wait := q.consumer.worker.Gate.State().Wait; wait > 0 {
			wake = earlier(wake, time.Now().Add(wait))
		} else if from == nil || byDue(q.entries[0].message, from.entries[0].message) < 0 {
			from = q
		}
	}
	switch {
	case from != nil && !from.entries[0].due.After(until):
		return from, from.entries[0], time.Time{}
	case from != nil:
		return nil, nil, from.entries[0].due
	case len(b.waiting) > 0:
		return nil, nil, earlier(wake, b.waiting[0].due)
	}
	return nil, nil, wake
}

// drainMustWait reports whether a call of Drain has a message or a timer to wait for. If it finds
// such a message in a queue, it stores the message in *queued, and skips the search while *queued
// is set.
func (b *Broker) drainMustWait(drain relay.Drain, queued **entry) bool {
	if *queued != nil || slices.ContainsFunc(b.attachedRelays(), func(r relay.Relay) bool { return r.Awaited(drain) }) {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.drainUntil.After(time.Now()) {
		return true
	}
	b.routeDue()
	for _, q := range b.queueList {
		if q.consumer == nil {
			continue
		}
		if i := slices.IndexFunc(q.entries, func(e *entry) bool { return e.origin.Drain != drain }); i >= 0 {
			*queued = q.entries[i]
			return true
		}
	}
	return false
}
