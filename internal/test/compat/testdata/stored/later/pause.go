package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

type pause struct {
	*part
	*ops.Operator
}

func newPause(_ context.Context, p *part) store { return pause{p, p.operator()} }

// leave leaves a message in a queue that is paused for a time.
func (p pause) leave(ctx context.Context) {
	p.consume(ctx, 0, short, p.receive, func() {}) // declares the queue
	check(p.PauseFor(ctx, p.queue, long))
	q := p.state(ctx)
	p.remember("times", fmt.Sprint(q.PausedSince.UTC(), q.PausedUntil.UTC()))
	check(p.publisher.PublishDelayed(ctx, p.destination, 0, amqp.Publishing{Body: []byte("paused")}))
}

// open reports the pause, and shortens it. A consumer must wait until the broker ends it.
func (p pause) open(ctx context.Context) {
	q := p.state(ctx)
	p.compare("times", fmt.Sprint(q.PausedSince.UTC(), q.PausedUntil.UTC()))
	p.report("for %s by %s, because of %s", q.PausedUntil.Sub(q.PausedSince).Round(long/2), q.PausedBy, q.PauseNote)
	p.consume(ctx, 1, short, func(d *ladder.Delivery) error {
		p.report("received %q, during the pause: %t", d.Body, must(p.IsPaused(ctx, p.queue)))
		return nil
	}, func() { check(p.PauseFor(ctx, p.queue, 4*time.Second)) })
}

func (p pause) state(ctx context.Context) (q ops.ConsumerQueue) {
	await("a pause with an end", func() bool {
		queues := must(p.Survey(ctx)).Queues
		if i := slices.IndexFunc(queues, func(q ops.ConsumerQueue) bool { return q.Queue == p.queue }); i >= 0 {
			q = queues[i]
		}
		return q.Paused && !q.PausedUntil.IsZero()
	})
	return q
}
