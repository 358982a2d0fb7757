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

// Handle handles one message, and settles it through raw.Acknowledger. Call it only when the gate
// has a permit available.
func (w Worker) Handle(ctx context.Context, raw amqp.Delivery) {
	permit, _ := w.Gate.Take()
	defer permit.Abandon()
	w.Handler(Lifetimes{Running: ctx, Channel: ctx, Sending: ctx, Handling: ctx}, raw, permit, func() {})
}
