package ops_test

import (
	"context"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// This prints what is wrong with a ladder, and what to do about it. The ladder.Config must be the
// same as in your services.
func ExampleOperator_Inspect() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		panic(err)
	}
	operator, err := ops.New(ops.Config{
		Ladder:        l,
		Connection:    &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}},
		ManagementURL: "http://guest:guest@localhost:15672",
	})
	if err != nil {
		panic(err)
	}
	defer operator.Close()

	report, err := operator.Inspect(context.Background())
	if err != nil {
		panic(err)
	}
	fmt.Println("waiting messages:", report.Waiting)
	for _, f := range report.Findings {
		fmt.Printf("%s: %s: %s\n  %s\n", f.Severity, f.Object, f.Problem, f.Remedy)
	}
	for _, line := range report.Unseen {
		fmt.Println("not checked:", line)
	}
}

// After an outage, this replays the messages of the queue mailer that failed in the last hour and
// mention "connection refused". It sends at most 50 a second.
func ExampleOperator_ReplayFailed() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		panic(err)
	}
	operator, err := ops.New(ops.Config{
		Ladder:        l,
		Connection:    &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}},
		ManagementURL: "http://guest:guest@localhost:15672",
	})
	if err != nil {
		panic(err)
	}
	defer operator.Close()

	filter := ops.Filter{Text: "connection refused", Since: time.Now().Add(-time.Hour)}
	// To only count the messages, add the option ops.DryRun().
	result, err := operator.Rate(50).ReplayFailed(context.Background(), "mailer", filter.Failed)
	if err != nil {
		panic(err)
	}
	fmt.Printf("replayed %d, left %d in the failed queue\n", result.Done, result.Kept)
	for _, err := range result.Errors {
		fmt.Println("not replayed:", err)
	}
}

// This pauses the consumers of the queue mailer. The broker ends the pause after half an hour, even
// if this program has exited.
func ExampleOperator_PauseFor() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		panic(err)
	}
	operator, err := ops.New(ops.Config{
		Ladder:        l,
		Connection:    &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}},
		ManagementURL: "http://guest:guest@localhost:15672",
	})
	if err != nil {
		panic(err)
	}
	defer operator.Close()

	ctx := context.Background()
	intent := ops.Intent{By: "alice", Note: "mail server upgrade"}
	if err := operator.With(intent).PauseFor(ctx, "mailer", 30*time.Minute); err != nil {
		panic(err)
	}
	// Consumers need up to 20 seconds to notice the pause.
	consumers, err := operator.AwaitPause(ctx, "mailer", time.Minute)
	if err != nil {
		panic(err)
	}
	fmt.Println("consumers still subscribed:", consumers)
}

// This lists the messages of the queue mailer that wait for a retry. The queue's consumers must also
// have Journal set in their ladder.Config.
func ExampleJournalReader() {
	l, err := ladder.New(ladder.Config{Journal: true})
	if err != nil {
		panic(err)
	}
	operator, err := ops.New(ops.Config{
		Ladder:     l,
		Connection: &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}},
	})
	if err != nil {
		panic(err)
	}
	defer operator.Close()

	journal, err := operator.JournalReader(time.Time{}).Read(context.Background())
	if err != nil {
		panic(err)
	}
	for note := range journal.Retries(ops.Query{Queue: "mailer"}) {
		fmt.Printf("%s: next attempt at %s, after %q\n", note.MessageID, note.Next.Format(time.DateTime), note.Reason)
	}
}
