package main

import (
	"context"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// The files of this directory add parts. They must compile with d8fc0df2 and each later release.
func init() {
	configs["bindings"] = ladder.Config{Name: "bindings", Levels: 1, Unit: long}
	stores["bindings"] = func(_ context.Context, p *part) store { return bindings{p, openChannel()} }
}

// bindings has a queue for each route. d8fc0df2 leaves direct bindings and a mark of isolation.
// Later releases leave splitters, the same mark, and a presence exchange.
type bindings struct {
	*part
	channel *amqp.Channel
}

// routedQueues has the arguments of each queue, whose destination has the queue's name.
var routedQueues = map[string]amqp.Table{"permanent": nil, "isolated": nil, "short-lived": shortLived}

// leave leaves the queues with their routes, and a waiting message for each.
func (b bindings) leave(ctx context.Context) {
	b.bindAsConsumers(ctx)
	must(b.operator().Isolate(ctx, ops.IsolateConfig{Queues: []string{"isolated"}}))
	b.publish(ctx, long)
}

// open reports the routes as they were left, and again after this version has bound the queues. The
// stored messages fall due on both routes.
func (b bindings) open(ctx context.Context) {
	b.awaitWaiting(b.channel, len(routedQueues))
	var stored []amqp.Delivery
	takeAll(b.channel, b.ladder.Level(0), func(raw amqp.Delivery) { stored = append(stored, raw) })
	b.reportRoutes(ctx, "as left", stored)
	b.bindAsConsumers(ctx)
	b.reportRoutes(ctx, "bound again", stored)
}

func (b bindings) bindAsConsumers(ctx context.Context) {
	for queue, arguments := range routedQueues {
		p := *b.part
		p.queue = queue
		p.destination = queue
		p.consumeWith(ctx, ladder.ConsumerConfig{QueueArguments: arguments}, func(_ context.Context, d *ladder.Delivery) error {
			b.report("%s has received %q, EARLY or twice", queue, d.Body)
			return nil
		}, func() {})
	}
}

func (b bindings) publish(ctx context.Context, delay time.Duration) {
	body := "delayed"
	if delay == 0 {
		body = "undelayed"
	}
	for destination := range routedQueues {
		check(b.publisher.PublishDelayed(ctx, destination, delay, amqp.Publishing{Body: []byte(body)}))
	}
}

// reportRoutes reports what the inspection shows of the routes, and which messages they deliver.
func (b bindings) reportRoutes(ctx context.Context, stage string, stored []amqp.Delivery) {
	b.publish(ctx, 0)
	for _, raw := range stored {
		b.endDelay(b.channel, raw)
	}
	for _, d := range must(b.operator().Inspect(ctx)).Destinations {
		if _, isOurs := routedQueues[d.Destination]; isOurs {
			b.report("%s, %s leads to %s, isolated: %t", stage, d.Destination, d.Target, d.Isolated)
		}
	}
	for queue := range routedQueues {
		var bodies []string
		await("the messages of "+queue, func() bool {
			takeAll(b.channel, queue, func(raw amqp.Delivery) {
				b.report("%s, %s has %q", stage, queue, raw.Body)
				bodies = append(bodies, string(raw.Body))
			})
			return slices.Contains(bodies, "delayed") && slices.Contains(bodies, "undelayed")
		})
	}
}
