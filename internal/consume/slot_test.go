package consume

import (
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// takeSlot returns the slot of a handler that starts now, and the channel in which it takes room.
func takeSlot(s *subscription) (*Slot, chan struct{}) {
	slots := make(chan struct{}, 1)
	slots <- struct{}{}
	j := &job{raw: amqp.Delivery{DeliveryTag: 1}}
	s.handlers.add(j, time.Now())
	return &Slot{slots: slots, subscription: s, job: j, began: time.Now()}, slots
}

func TestSlowHandlerSendsItsAckBeforeTheNextOneStarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, _ := newRecordedSubscription(Lifetimes{Running: t.Context(), Channel: t.Context()})
		slot, slots := takeSlot(s)
		var takenAtAck []int
		s.acks.sendAck = func(uint64, bool) error { takenAtAck = append(takenAtAck, len(slots)); return nil }
		time.Sleep(time.Millisecond)
		require.NoError(t, slot.Ack(nil))
		assert.Equal(t, []int{1}, takenAtAck)
		assert.Empty(t, slots)

		slot.Release()
		assert.Zero(t, s.handlers.len(), "a second release does nothing")
	})
}

func TestQuickHandlerHasNoSlotWhileItsAckWaits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, frames := newRecordedSubscription(Lifetimes{Running: t.Context(), Channel: t.Context()})
		slot, slots := takeSlot(s)
		acked := make(chan error, 1)
		go func() { acked <- slot.Ack(nil) }()
		synctest.Wait()
		assert.Empty(t, slots)
		assert.Empty(t, acked)
		require.NoError(t, <-acked)
		assert.Equal(t, []ackFrame{{1, false}}, *frames)
	})
}
