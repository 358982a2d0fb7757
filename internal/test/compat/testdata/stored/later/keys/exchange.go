package main

import (
	"context"
	"errors"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// exchange delays messages to the exchange events, which has two subscribers.
type exchange struct {
	*part
	channel *amqp.Channel
}

func newExchange(_ context.Context, p *part) store { return exchange{p, openChannel()} }

// subscribe declares the exchange, and binds the consumer's queue and another one.
func (e exchange) subscribe() {
	check(e.channel.ExchangeDeclare("events", "topic", true, false, false, false, nil))
	must(e.channel.QueueDeclare("other", true, false, false, false, nil))
	for _, queue := range []string{e.queue, "other"} {
		check(e.channel.QueueBind(queue, "invoice.*", "events", false, nil))
	}
}

// leave leaves a parked message, a waiting one, and a retry that only one subscriber may get.
func (e exchange) leave(ctx context.Context) {
	e.consume(ctx, 0, long, e.receive, e.subscribe)
	events := must(ladder.NewPublisher(e.ladder, ladder.PublisherConfig{Connection: e.connection, Exchange: "events", Timeout: 3 * patience}))
	publish := func(state string) {
		check(events.PublishDelayed(ctx, "invoice."+state, long, amqp.Publishing{Body: []byte(state)}))
		e.awaitWaiting(e.channel, 1)
	}
	publish("parked")
	check(e.channel.ExchangeDelete("events", false, false))
	e.endDelays(e.channel)
	await("the parked message", func() bool { return depth(e.channel, e.ladder.ParkingQueue()) > 0 })
	e.subscribe()
	check(e.operator().ConnectExchange(ctx, "events"))

	e.consume(ctx, 1, long, func(*ladder.Delivery) error { return errors.New("busy") }, func() {
		publish("retried")
		e.endDelays(e.channel)
	})
	publish("waiting")
	e.awaitWaiting(e.channel, 2)
	check(events.Close(ctx))
}

// open reports each message. It leaves the ladder's objects in front of the exchange as they are.
func (e exchange) open(ctx context.Context) {
	operator := e.operator()
	e.report("connected to %s", must(operator.Survey(ctx)).Exchanges)
	check(errors.Join(must(operator.Realign(ctx, nil)).Errors...))
	e.awaitWaiting(e.channel, 2)
	for _, p := range must(operator.ListParked(ctx, 10)) {
		e.report("listed %q for %s with %s", p.Message.Body, p.ToExchange, p.Key)
	}
	check(errors.Join(must(operator.ReplayParked(ctx, nil, nil)).Errors...))
	e.awaitWaiting(e.channel, 3) // the parked message has the rest of its delay, too
	e.endDelays(e.channel)
	e.consume(ctx, 3, long, func(d *ladder.Delivery) error {
		e.report("received %q from %s with %s, attempt %d", d.Body, d.Exchange, d.RoutingKey, d.Attempt)
		return nil
	}, func() {})
	await("the other subscriber's messages", func() bool { return depth(e.channel, "other") >= 3 })
	takeAll(e.channel, "other", func(raw amqp.Delivery) { e.report("another subscriber has %q", raw.Body) })
}
