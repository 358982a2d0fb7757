package consume

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/gate"
)

// A Slot is a running handler's share of Concurrency. Only the message's goroutine uses it. A nil
// Slot is for a message that occupies no handler.
type Slot struct {
	slots        chan struct{} // Subscriber.handlerSlots, or nil after the release
	subscription *subscription
	permit       gate.Permit
	job          *job
	began        time.Time // zero after the handler has ended
}

// Release lets the next handler start. Further calls do nothing.
func (s *Slot) Release() {
	if s != nil && s.slots != nil {
		s.endHandler()
		<-s.slots
		s.slots = nil
	}
}

// Ack acknowledges the slot's message, and releases the slot before it waits for the ack's batch.
//
// The order matters for speed. Go first runs the goroutine that was woken last. If the ack came
// after the release, the next handler would wait for the goroutine that writes to the socket.
func (s *Slot) Ack(raw *amqp.Delivery) error {
	if s == nil {
		return raw.Ack(false)
	}
	s.endHandler()
	wait := s.subscription.startAck(s.job.raw.DeliveryTag)
	s.Release()
	return wait()
}

func (s *Slot) endHandler() {
	if s.began.IsZero() {
		return
	}
	if time.Since(s.began) > quickHandler {
		s.subscription.acks.markUrgent(s.job.raw.DeliveryTag)
	}
	s.began = time.Time{}
	s.permit.Release()
	s.subscription.handlers.remove(s.job)
}
