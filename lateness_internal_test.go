package ladder

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/poison"
)

// A latenessTrial takes one message of the customer key "acme" through a worker, step by step.
type latenessTrial struct {
	NopObserver
	*recordedWorker
	message amqp.Delivery
	event   HandleEvent // the last one
	log     strings.Builder
}

// tryLateness runs f with a message that is due now. It returns the journal's notes about lateness.
func tryLateness(t *testing.T, f func(m *latenessTrial)) []journal.Note {
	t.Helper()
	return recordNotes(t, true, func(w *recordedWorker) {
		m := &latenessTrial{recordedWorker: w}
		w.worker.observer = m
		w.worker.logger = slog.New(slog.NewTextHandler(&m.log, nil))
		m.arrive(amqp.Table{HeaderNotBefore: time.Now().UnixMilli()})
		f(m)
	})[journal.Late]
}

func (m *latenessTrial) Handled(_ context.Context, e HandleEvent) { m.event = e }

func (m *latenessTrial) arrive(headers amqp.Table) {
	m.message = amqp.Delivery{Acknowledger: refuseToSettle, RoutingKey: "work", Headers: headers, Body: []byte("acme")}
}

// deferFor defers the message, and waits until it is back.
func (m *latenessTrial) deferFor(delay time.Duration) { m.deferBecause(consume.ForKey, delay) }

func (m *latenessTrial) deferBecause(reason consume.DeferReason, delay time.Duration) {
	received := m.Receive(&m.message, poison.Suspicion{})
	received.Arrival()
	received.Defer(consume.Lifetimes{Sending: m.t.Context()}, delay, reason)
	m.arrive(m.republished)
	time.Sleep(delay)
}

// deferWhileHeld defers the message for a minute, during which its held-back key recovers.
func (m *latenessTrial) deferWhileHeld() {
	m.deliver("acme", nil, UnavailableFor(errors.New("down"), time.Second))
	m.deferFor(time.Minute)
	m.deliver("acme", nil, nil)
	require.False(m.t, m.worker.gate.HoldsBack("acme"))
}

func (m *latenessTrial) moveToBack() {
	m.Receive(&m.message, poison.Suspicion{}).MoveToBack(consume.Lifetimes{Sending: m.t.Context()})
	m.arrive(m.republished)
}

// attempt calls the handler, and returns the lateness that the Observer gets.
func (m *latenessTrial) attempt(result error) time.Duration {
	m.result = result
	m.Handle(m.t.Context(), m.message)
	m.arrive(m.republished)
	return m.event.Lateness
}

// addSlack lets the message arrive now, after a delay of 700 seconds that slack has made 768.
func (m *latenessTrial) addSlack() {
	l := m.worker.ladder
	m.message.Exchange = l.DeliveryExchange()
	m.message.RoutingKey = l.route(768, "work").Key
	m.message.Timestamp = time.Now().Add(-768 * time.Second)
	m.message.Headers[HeaderNotBefore] = m.message.Timestamp.Add(700 * time.Second).UnixMilli()
}

func TestWaitForABusyKeyIsLateness(t *testing.T) {
	t.Parallel()
	var due time.Time
	notes := tryLateness(t, func(m *latenessTrial) {
		due = time.Now()
		for range 4 {
			m.deferFor(20 * time.Second)
		}
		returned := time.Now()
		time.Sleep(3 * time.Second)
		var seen *Delivery
		m.worker.handler = func(_ context.Context, d *Delivery) error {
			seen = d
			return nil
		}

		assert.Equal(t, 83*time.Second, m.attempt(nil))
		assert.Regexp(t, `message is late.* due=2000-01-01T00:00:00.000Z late=1m23s .*key=acme deferred=1m20s`, m.log.String())
		assert.WithinDuration(t, returned, seen.NotBefore, 0)
		assert.Equal(t, 3*time.Second, seen.Lateness)
	})
	require.Len(t, notes, 1)
	assert.Equal(t, due.UnixMilli(), notes[0].Due)
}

func TestLatenessAfterDeferrals(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		steps func(m *latenessTrial)
		want  time.Duration
	}{
		"held back": {func(m *latenessTrial) {
			m.deferWhileHeld()
		}, 0},
		"at its limit for hours": {func(m *latenessTrial) {
			m.deferBecause(consume.ForLimit, time.Hour)
			m.deferBecause(consume.ForLimit, time.Hour)
		}, 0},
		"busy, at its limit, and busy again": {func(m *latenessTrial) {
			m.deferFor(time.Minute)
			m.deferBecause(consume.ForLimit, time.Hour)
			m.deferFor(time.Minute)
		}, 0},
		"busy, and then held back": {func(m *latenessTrial) {
			m.deferFor(time.Minute)
			m.deferWhileHeld()
		}, 0},
		"held back, and then busy at a replica that knows of no outage": {func(m *latenessTrial) {
			m.deferWhileHeld()
			m.deferFor(time.Minute)
			m.deferFor(time.Minute)
		}, 0},
		"held back, moved to the back, and busy": {func(m *latenessTrial) {
			m.deferWhileHeld()
			m.moveToBack()
			m.deferFor(time.Minute)
		}, 0},
		"a failed probe, and then busy": {func(m *latenessTrial) {
			m.deferFor(time.Minute)
			m.deliver("acme", nil, UnavailableFor(errors.New("down"), time.Second))
			time.Sleep(time.Second)
			m.attempt(Unavailable(errors.New("down")))
			time.Sleep(time.Minute)
			m.deliver("acme", nil, nil)
			m.deferFor(time.Minute)
		}, 0},
		"busy, and then moved to the back": {func(m *latenessTrial) {
			m.deferFor(time.Minute)
			m.moveToBack()
		}, time.Minute},
		"postponed in between": {func(m *latenessTrial) {
			m.deferFor(10 * time.Second)
			m.attempt(RetryAfter(time.Hour))
			time.Sleep(time.Hour)
			m.deferFor(time.Minute)
		}, time.Minute},
		"slack, and then busy": {func(m *latenessTrial) {
			m.addSlack()
			m.deferFor(time.Minute)
		}, time.Minute},
		"slack, and then moved to the back": {func(m *latenessTrial) {
			m.addSlack()
			m.moveToBack()
		}, 0},
		"no due time": {func(m *latenessTrial) {
			m.arrive(nil)
			m.deferFor(time.Minute)
		}, time.Minute},
		"a header without a due time": {func(m *latenessTrial) {
			m.arrive(amqp.Table{headerBusySince: int64(1)})
		}, 0},
		"a publisher's header": {func(m *latenessTrial) {
			m.message.Exchange = "shop"
			m.message.Headers[headerBusySince] = int64(1)
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			tryLateness(t, func(m *latenessTrial) {
				c.steps(m)
				m.log.Reset()
				assert.Equal(t, c.want, m.attempt(nil))
				assert.Equal(t, c.want > 0, strings.Contains(m.log.String(), logLate))
			})
		})
	}
}
