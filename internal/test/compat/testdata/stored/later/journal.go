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

// A journal is never emptied, so from the second round on it has notes of both versions.
type journal struct {
	*part
	reader *ops.JournalReader
}

func newJournal(ctx context.Context, p *part) store {
	// The last consumer that stops waits only a second for its notes. This one keeps the writer open.
	idle := must(ladder.NewConsumer(p.ladder, ladder.ConsumerConfig{Connection: p.connection, Queue: "idle"}))
	go func() { check(idle.Run(ctx, func(context.Context, *ladder.Delivery) error { return nil })) }()
	<-idle.Ready()
	return journal{p, p.operator().JournalReader(time.Time{})}
}

// quota hides the library's wording of an error.
type quota struct{ cause error }

func (quota) Error() string   { return "no quota" }
func (q quota) Unwrap() error { return q.cause }

// leave leaves notes of consumers and of an operator, and two messages that the next round finishes.
func (j journal) leave(ctx context.Context) {
	gone := ladder.Permanent(errors.New("gone"))
	results := map[string]error{"retried": errors.New("busy"), "postponed": quota{ladder.RetryAfter(long)}, "replayed": gone, "dropped": gone}
	j.consume(ctx, len(results), short, func(d *ladder.Delivery) error { return results[string(d.Body)] }, func() {
		for state := range results {
			check(j.publisher.PublishDelayed(ctx, j.destination, 0, amqp.Publishing{MessageId: *left + " " + state, Body: []byte(state)}))
		}
	})
	j.awaitNotes(ctx, *left, 4)
	operator := j.operator().With(ops.Intent{Filter: "round " + *left})
	check(errors.Join(must(operator.DropFailed(ctx, j.queue, "spam", func(d *ladder.Delivery) bool { return string(d.Body) == "dropped" })).Errors...))
	check(errors.Join(must(operator.ReplayFailed(ctx, j.queue, nil)).Errors...))
	j.remember("notes", spell(j.awaitNotes(ctx, *left, 6)))
}

// open reports the notes of a round. Its own notes must end the wait that one of them began.
func (j journal) open(ctx context.Context) {
	read := j.awaitNotes(ctx, *opened, 6)
	j.compare("notes", spell(read))
	for n := range read.Retries(ofRound(*opened)) {
		j.report("%q waits", stateOf(n))
	}
	for _, a := range read.Actions(ops.Query{}) {
		if a.Filter == "round "+*opened {
			j.report("%s of %d by %s", a.Kind, a.Count, a.By)
		}
	}
	j.consume(ctx, 2, long, func(*ladder.Delivery) error { return nil }, func() {})
	read = j.awaitNotes(ctx, *opened, 8)
	for _, n := range notes(read, *opened) {
		j.report("%q is %s, attempt %d, reason %q", stateOf(n), n.Kind, n.Attempt, n.Reason)
	}
	for n := range read.Retries(ofRound(*opened)) {
		j.report("%q still waits", stateOf(n))
	}
	j.report("%d skipped, %d dropped", read.Skipped, read.Dropped)
}

// awaitNotes returns the journal once it has count notes of a round, and all actions have ended.
func (j journal) awaitNotes(ctx context.Context, round string, count int) (read *ops.Journal) {
	await(fmt.Sprint(count, " notes"), func() bool {
		read = must(j.reader.Read(ctx))
		return len(notes(read, round)) >= count && !slices.ContainsFunc(read.Actions(ops.Query{}), func(a ops.Action) bool { return a.Unfinished })
	})
	return read
}

// notes returns the notes of a round, except those that only a slow machine causes.
func notes(read *ops.Journal, round string) []ops.Note {
	return slices.DeleteFunc(slices.Collect(read.History(ofRound(round))), func(n ops.Note) bool { return n.Kind == ops.NoteLate })
}

func ofRound(round string) ops.Query {
	return ops.Query{MessageIDs: []string{round + " retried", round + " postponed", round + " replayed", round + " dropped"}}
}

func stateOf(n ops.Note) string { return strings.Fields(n.MessageID)[1] }

// spell returns the stored fields of all notes and actions.
func spell(read *ops.Journal) (text string) {
	for n := range read.History(ops.Query{}) {
		text += fmt.Sprintln(n.Time.UTC(), n.Kind, n.Queue, n.Destination, n.MessageID, n.Attempt, n.Reason, n.Due.UTC(), n.Next.UTC(), n.By, n.Program)
	}
	for _, a := range read.Actions(ops.Query{}) {
		text += fmt.Sprintln(a.Time.UTC(), a.Kind, a.Queue, a.By, a.Filter, a.Note, a.Count, a.Error, a.Program)
	}
	return text
}
