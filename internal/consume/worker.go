package consume

import (
	"context"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/gate"
)

// A Worker handles messages without a subscription, for tests on a virtual clock.
type Worker struct {
	Gate    *gate.Gate
	Handler Handler
}

// Handle handles one message in the gate's next turn, which must be due. It settles the message with
// its Acknowledger.
func (w Worker) Handle(ctx context.Context, raw amqp.Delivery) {
	permit, _ := w.Gate.Take()
	defer permit.Abandon()
	w.Handler(Lifetimes{Running: ctx, Channel: ctx, Sending: ctx, Handling: ctx}, raw, permit, func() {})
}
