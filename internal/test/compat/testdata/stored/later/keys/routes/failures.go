package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// failures has messages that have failed with a customer key.
type failures struct {
	*part
	channel *amqp.Channel
}

// customers has the customer key for each message's body.
var customers = map[string]string{"plain": "acme", "empty": "", "shortened": strings.Repeat("ü", 200), "retried": "globex"}

func newFailures(_ context.Context, p *part) store { return failures{p, openChannel()} }

// leave leaves a retry and three failed messages, with a note for each.
func (f failures) leave(ctx context.Context) {
	config := ladder.ConsumerConfig{Retry: ladder.FixedSteps{long}, Key: func(d *ladder.Delivery) string { return customers[string(d.Body)] }}
	f.consumeWith(ctx, config, func(_ context.Context, d *ladder.Delivery) error {
		if string(d.Body) == "retried" {
			return errors.New("busy")
		}
		return ladder.Permanent(errors.New("gone"))
	}, func() {
		for state := range customers {
			check(f.publisher.PublishDelayed(ctx, f.destination, 0, amqp.Publishing{MessageId: *left + " " + state, Body: []byte(state)}))
		}
		reader := f.operator().JournalReader(time.Time{})
		await("the notes", func() bool {
			return len(notesOfFailures(must(reader.Read(ctx)), *left, ops.Filter{})) >= len(customers)
		})
	})
}

// open reports the messages and the notes that each key selects.
func (f failures) open(ctx context.Context) {
	journal := must(f.operator().JournalReader(time.Time{}).Read(ctx))
	var messages []*ladder.Delivery
	for _, queue := range []string{f.ladder.Level(0), ladder.FailedQueue(f.queue)} {
		takeAll(f.channel, queue, func(raw amqp.Delivery) { messages = append(messages, f.ladder.ParseDelivery(raw)) })
	}
	for _, d := range messages {
		filter := ops.Filter{Key: new(customers[string(d.Body)])}
		f.report("%q is found by its key: %t", d.Body, filter.Failed(d))
		for _, n := range notesOfFailures(journal, *opened, filter) {
			f.report("the key of %q finds that %q is %s", d.Body, stateOf(n), n.Kind)
		}
	}
}

func notesOfFailures(journal *ops.Journal, round string, filter ops.Filter) []ops.Note {
	return slices.DeleteFunc(slices.Collect(journal.History(ops.Query{Filters: []ops.Filter{filter}})), func(n ops.Note) bool {
		return n.Kind != ops.NoteFailed && n.Kind != ops.NoteRetried || !strings.HasPrefix(n.MessageID, round+" ")
	})
}
