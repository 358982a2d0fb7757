package main

import (
	"context"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// routes has three short-lived queues. The next program binds the consumer's queue again. It
// unbinds the queue "unbound" and deletes the queue "deleted", whose destinations have the same
// names.
type routes struct {
	*part
	channel *amqp.Channel
}

// shortLived are the arguments of a queue that is short-lived, and still outlasts its program.
var shortLived = amqp.Table{"x-queue-type": "classic", "x-expires": time.Hour.Milliseconds()}

func newRoutes(_ context.Context, p *part) store { return routes{p, openChannel()} }

func (r routes) bindAsConsumer(ctx context.Context) {
	r.consumeWith(ctx, ladder.ConsumerConfig{QueueArguments: shortLived}, func(_ context.Context, d *ladder.Delivery) error {
		r.report("received %q, EARLY", d.Body)
		return nil
	}, func() {})
}

// leave leaves the queues with their routes, and waiting messages for each.
func (r routes) leave(ctx context.Context) {
	publish := func(destination, body string) {
		check(r.publisher.PublishDelayed(ctx, destination, long, amqp.Publishing{Body: []byte(body)}))
	}
	for _, name := range []string{"unbound", "deleted"} {
		must(r.channel.QueueDeclare(name, true, false, false, false, shortLived))
		check(r.ladder.BindTemporary(ctx, r.channel, name, name))
		publish(name, name)
	}
	r.bindAsConsumer(ctx)
	publish(r.destination, "first")
	publish(r.destination, "last")
}

// open reports the routes, changes them, and reports where the messages arrive.
func (r routes) open(ctx context.Context) {
	for _, d := range must(r.operator().Inspect(ctx)).Destinations {
		if d.Destination == r.destination {
			r.report("the destination leads to %s", d.Target)
		}
	}
	r.bindAsConsumer(ctx)
	check(r.ladder.Unbind(ctx, r.channel, "unbound", "unbound"))
	must(r.channel.QueueDelete("deleted", false, false, false))
	r.awaitWaiting(r.channel, 4)
	r.endDelays(r.channel)
	await("the last message", func() (arrived bool) {
		takeAll(r.channel, r.queue, func(raw amqp.Delivery) {
			r.report("received %q for %s", raw.Body, r.ladder.ParseDelivery(raw).Destination)
			arrived = arrived || string(raw.Body) == "last"
		})
		return arrived
	})
	takeAll(r.channel, "unbound", func(raw amqp.Delivery) { r.report("the unbound queue has %q", raw.Body) })
	takeAll(r.channel, r.ladder.ParkingQueue(), func(raw amqp.Delivery) { r.report("parked %q", raw.Body) })
}
