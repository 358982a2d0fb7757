package consume

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/gate"
)

// A Handler handles one message, and acks or nacks it. The Handler calls free() when the next
// handler may start. If permit is not granted, the Handler does not call the user's code. It only
// republishes the message, which returns to the end of the queue after permit.Deferral().
type Handler func(contexts Lifetimes, raw amqp.Delivery, permit gate.Permit, free func())

// Lifetimes are the contexts that limit the work on a message.
type Lifetimes struct {
	// Running is the context of Consume. It ends when the shutdown begins.
	Running context.Context
	// Channel ends with the message's channel. The broker then delivers the message again.
	Channel context.Context
	// Handling limits the user's handler, and Sending limits republishing the message afterwards.
	// Both end when Channel ends, or shortly before the shutdown timeout. In a shutdown, Handling
	// ends first, which leaves time to republish.
	Sending, Handling context.Context
}

// Interrupted reports whether a handler that returned err was cut short: either the Handling
// context has ended, or a shutdown has begun and err wraps Running.Err().
func (contexts Lifetimes) Interrupted(err error) (yes bool) {
	defer func() { _ = recover() }() // an error's methods can panic
	return contexts.Handling.Err() != nil || contexts.Running.Err() != nil && errors.Is(err, contexts.Running.Err())
}

// A Worker handles messages without a subscription, for tests on a virtual clock.
type Worker struct {
	Gate    *gate.Gate
	Handler Handler
	Key     KeyFunc // or nil
}

// Handle handles and settles one message. The gate must have a permit available. Handle returns
// true if the message was deferred because its key is held.
func (w Worker) Handle(ctx context.Context, raw amqp.Delivery) (deferred bool) {
	handle, permit := w.admit(raw)
	defer permit.Release()
	defer permit.Abandon()
	handle(Lifetimes{Running: ctx, Channel: ctx, Sending: ctx, Handling: ctx}, raw, permit, func() {})
	return permit.Deferral() > 0
}

func (w Worker) admit(raw amqp.Delivery) (Handler, gate.Permit) {
	if w.Key == nil {
		permit, _ := w.Gate.Take()
		return w.Handler, permit
	}
	scheduler := gate.NewScheduler[Handler](w.Gate, 0)
	scheduler.Add(w.Key(raw))
	step := scheduler.Next(defaultMaxPermitWait)
	for ; step.Wait > 0; step = scheduler.Next(defaultMaxPermitWait) {
		time.Sleep(step.Wait) // the limit on deferrals is reached
	}
	if !step.CanStart {
		return step.Message, step.Permit
	}
	permit, _ := w.Gate.Take()
	return scheduler.Start(permit)
}
