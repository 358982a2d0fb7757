package consume

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/gate"
)

// newRecordedSubscription returns a subscription without a channel, and the acks that it sends.
func newRecordedSubscription(contexts Lifetimes) (*subscription, *[]ackFrame) {
	s := newSubscription(newQueueTraits(declare.QueueInfo{}, "4.3.6", new(Config)), prefetchPlan{})
	frames := new([]ackFrame)
	s.contexts, s.acks.size = contexts, 10
	s.acks.sendAck = func(tag uint64, multiple bool) error {
		*frames = append(*frames, ackFrame{tag, multiple})
		return nil
	}
	return s, frames
}

func TestAcksDoNotCoverADelayedRequeue(t *testing.T) {
	t.Parallel()
	running, shutDown := context.WithCancel(t.Context())
	shutDown()
	s, frames := newRecordedSubscription(Lifetimes{Running: running, Channel: t.Context()})
	s.acks.delay()
	require.NoError(t, s.Nack(1, false, true))
	require.NoError(t, s.Ack(2, false))
	require.NoError(t, s.Ack(3, false))
	s.acks.resume()
	assert.Equal(t, []ackFrame{{2, false}, {3, false}}, *frames)
}

func TestDelayedAckFailsOnAClosedChannel(t *testing.T) {
	t.Parallel()
	channel, lose := context.WithCancel(t.Context())
	s, _ := newRecordedSubscription(Lifetimes{Running: t.Context(), Channel: channel})
	s.acks.delay()
	lose()
	require.ErrorIs(t, s.Ack(1, false), amqp.ErrClosed)
}

func TestRedeliveredMessageIsAcknowledgedAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, _ := newRecordedSubscription(Lifetimes{Running: t.Context(), Channel: t.Context()})
		deliveries := make(chan amqp.Delivery, 2)
		deliveries <- amqp.Delivery{DeliveryTag: 1, Redelivered: true}
		deliveries <- amqp.Delivery{DeliveryTag: 2}
		s.deliveries = deliveries
		s.scheduler = new(gate.Scheduler[*job])
		for _, want := range []time.Duration{0, time.Millisecond} {
			j, err := new(Subscriber).next(t.Context(), s, wakeup{})
			require.NoError(t, err)
			began := time.Now()
			require.NoError(t, j.raw.Ack(false))
			assert.Equal(t, want, time.Since(began))
		}
	})
}

type handleOnly struct {
	Message
	handle func(free func())
}

func (m handleOnly) Handle(_ Lifetimes, _ gate.Permit, slot *Slot) { m.handle(slot.Release) }

func TestOnlyTheAckOfAQuickHandlerWaits(t *testing.T) {
	t.Parallel()
	for handlerTime, wait := range map[time.Duration]time.Duration{100 * time.Microsecond: time.Millisecond, time.Millisecond: 0} {
		synctest.Test(t, func(t *testing.T) {
			s, _ := newRecordedSubscription(Lifetimes{Running: t.Context(), Channel: t.Context()})
			c := &Subscriber{handlerSlots: make(chan struct{}, 1)}
			c.handlerSlots <- struct{}{}
			raw := amqp.Delivery{Acknowledger: s, DeliveryTag: 1}
			message := handleOnly{handle: func(free func()) {
				time.Sleep(handlerTime)
				free()
				require.NoError(t, raw.Ack(false))
			}}
			began := time.Now()
			c.runJob(s, &job{raw: raw, message: message}, gate.Permit{})
			assert.Equal(t, handlerTime+wait, time.Since(began))
		})
	}
}
