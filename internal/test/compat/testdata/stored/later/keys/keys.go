package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// keys has one customer key for each round, which is the first word of the messages' ids.
type keys struct {
	*part
	channel *amqp.Channel
	reader  *ops.JournalReader
}

func newKeys(_ context.Context, p *part) store {
	return keys{p, openChannel(), p.operator().JournalReader(time.Time{})}
}

// start starts a consumer with keys, and returns a function that stops it.
func (k keys) start(ctx context.Context, maxAge time.Duration, handle ladder.Handler) (stop func()) {
	consumer := must(ladder.NewConsumer(k.ladder, ladder.ConsumerConfig{
		Connection: k.connection, Queue: k.queue, Destinations: []string{k.destination}, Retry: ladder.FixedSteps{long},
		MaxAge: maxAge, ShutdownTimeout: patience, Key: func(d *ladder.Delivery) string { return strings.Fields(d.MessageId)[0] },
	}))
	running, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() { check(consumer.Run(running, handle)); close(ended) }()
	<-consumer.Ready()
	return func() { cancel(); <-ended }
}

// leave leaves a held-back key with a retry and two deferred messages. The consumer is not stopped,
// because it would then note the end of the hold.
func (k keys) leave(ctx context.Context) {
	k.start(ctx, 0, func(_ context.Context, d *ladder.Delivery) error {
		if string(d.Body) == "replayed" {
			return ladder.Permanent(errors.New("gone"))
		}
		return quota{ladder.UnavailableFor(errors.New("busy"), long)}
	})
	publish := func(state string) {
		check(k.publisher.PublishDelayed(ctx, k.destination, 0, amqp.Publishing{MessageId: *left + " " + state, Body: []byte(state)}))
	}
	publish("replayed")
	await("the failed message", func() bool { return depth(k.channel, ladder.FailedQueue(k.queue)) > 0 })
	publish("refused")
	k.awaitWaiting(k.channel, 1)
	publish("untried")
	check(errors.Join(must(k.operator().ReplayFailed(ctx, k.queue, nil)).Errors...))
	k.awaitWaiting(k.channel, 3)
	_, hold, _ := k.read(ctx, *left)
	k.remember("hold", fmt.Sprint(hold.Since.UTC(), hold.NextProbe.UTC(), hold.LastError))
}

// open reports the notes, and then lets the messages fail for their age. The reason shows whether
// the consumer has recognized them as deferred.
func (k keys) open(ctx context.Context) {
	read, hold, history := k.read(ctx, *opened)
	k.compare("hold", fmt.Sprint(hold.Since.UTC(), hold.NextProbe.UTC(), hold.LastError))
	k.report("%d consumer holds the key for %s, because of %s", hold.Consumers, hold.NextProbe.Sub(hold.Since).Round(long/2), hold.Reason)
	k.report("%d queues are held, %d skipped, %d dropped", len(read.Holds(ops.Query{})), read.Skipped, read.Dropped)
	for _, n := range history {
		k.report("%q is %s, attempt %d", stateOf(n), n.Kind, n.Attempt)
	}
	k.endDelays(k.channel)
	stop := k.start(ctx, time.Minute, func(context.Context, *ladder.Delivery) error { return nil })
	await("the failed messages", func() bool { return depth(k.channel, ladder.FailedQueue(k.queue)) >= 3 })
	stop()
	takeAll(k.channel, ladder.FailedQueue(k.queue), func(raw amqp.Delivery) {
		d := k.ladder.ParseDelivery(raw)
		k.report("%q has attempt %d, waited for its key: %t", d.Body, d.Attempt, strings.Contains(d.Failure.Reason, fmt.Sprintf("key %q", *opened)))
	})
}

// read waits until the journal has the hold and the four notes of a round.
func (k keys) read(ctx context.Context, round string) (read *ops.Journal, hold ops.HeldKey, history []ops.Note) {
	await("the notes about the key", func() bool {
		read = must(k.reader.Read(ctx))
		history = slices.DeleteFunc(slices.Collect(read.History(ops.Query{})), func(n ops.Note) bool {
			return n.Kind == ops.NoteLate || !strings.HasPrefix(n.MessageID, round+" ")
		})
		held, _ := read.HeldKeys(ops.Query{})
		for _, hold = range held {
			if hold.Key == round {
				return len(history) >= 4
			}
		}
		return false
	})
	return read, hold, history
}
