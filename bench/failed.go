package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops"
)

// A failedJob is an operation on a whole failed queue.
type failedJob struct {
	name      string
	arguments amqp.Table // of the failed queue
	message   func(i int) amqp.Publishing
	// run returns the number of messages that the operation has handled.
	run func(ctx context.Context, o *ops.Operator, queue string) (int, error)
}

var failedJobs = []failedJob{
	{
		name:      "search",
		arguments: amqp.Table{"x-queue-type": "classic"},
		message:   func(i int) amqp.Publishing { return amqp.Publishing{MessageId: strconv.Itoa(i)} },
		run: func(ctx context.Context, o *ops.Operator, queue string) (int, error) {
			scan, err := o.ScanFailed(ctx, queue, func(*ladder.Delivery) bool { return true })
			return scan.Read, err
		},
	},
	{
		name:      "replay of identical messages",
		arguments: amqp.Table{"x-queue-type": "classic", "x-max-priority": 5},
		message:   func(int) amqp.Publishing { return amqp.Publishing{MessageId: "refresh", Priority: 1} },
		run: func(ctx context.Context, o *ops.Operator, queue string) (int, error) {
			result, err := o.ReplayFailed(ctx, queue, nil)
			return result.Done, err
		},
	},
}

// readFailed counts the work of a failed queue that an operator reads, at two sizes.
func readFailed(ctx context.Context, l *lab) (_ *section, err error) {
	broker, url, err := private(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, broker.Close()) }() //nolint:contextcheck // it ends when ctx has ended, too
	few := pick(l, 40, 4_000)
	many := 10 * few
	t := table{
		caption: "Reductions for each message",
		columns: []string{"", fmt.Sprint(few, " messages"), fmt.Sprint(many, " messages"), "ratio"},
	}
	s := &section{
		title: "Reading a classic failed queue",
		text: "An operator reads a classic queue of persistent messages, once at each size. For the replay, the queue has priorities. " +
			"The work is that of the queue's process until all kept messages are ready again, in Erlang's reductions, which are roughly function calls.",
	}
	for i, job := range failedJobs {
		var work []float64
		for _, messages := range []int{few, many} {
			total, err := job.measure(ctx, broker, url, fmt.Sprintf("job-%d-%d", i, messages), messages)
			if err != nil {
				return nil, fmt.Errorf("%s, %d messages: %w", job.name, messages, err)
			}
			each := float64(total) / float64(messages)
			l.say("%-28s %6d messages, %.0f reductions for each", job.name, messages, each)
			work = append(work, each)
		}
		ratio := work[1] / work[0]
		t.rows = append(t.rows, []string{job.name, whole(work[0]), whole(work[1]), number(ratio)})
		what := job.name + ", work for each message at ten times the size, as a multiple"
		s.targets = append(s.targets, target{what: what, got: ratio, want: 3, atMost: true})
	}
	s.tables = []table{t}
	return s, nil
}

// measure returns the reductions that the job costs the failed queue of a new consumer's queue.
func (j failedJob) measure(ctx context.Context, broker *brokertest.Broker, url, queue string, messages int) (_ int64, err error) {
	failed := ladder.FailedQueue(queue)
	if err := with(url, func(ch *amqp.Channel) error { return j.fill(ctx, ch, queue, messages) }); err != nil {
		return 0, err
	}
	if err := waitForReady(ctx, url, []string{failed}, messages); err != nil {
		return 0, err
	}
	one, err := ladder.New(ladder.Config{Levels: 2})
	if err != nil {
		return 0, err
	}
	o, err := ops.New(ops.Config{
		Ladder:        one,
		Connection:    &ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.DiscardHandler)},
		ManagementURL: broker.ManagementURL(),
	})
	if err != nil {
		return 0, err
	}
	defer o.Close()
	if err := o.Declare(ctx); err != nil {
		return 0, err
	}
	before, err := reductions(ctx, broker, failed)
	if err != nil {
		return 0, err
	}
	handled, err := j.run(ctx, o, queue)
	if err != nil {
		return 0, err
	}
	if handled != messages {
		return 0, fmt.Errorf("only %d messages were handled", handled)
	}
	if err := waitForReady(ctx, url, []string{queue, failed}, messages); err != nil {
		return 0, err
	}
	after, err := reductions(ctx, broker, failed)
	return after - before, err
}

// fill declares a consumer's queue and its failed queue, and publishes the failed messages.
func (j failedJob) fill(ctx context.Context, ch *amqp.Channel, queue string, messages int) error {
	failed := ladder.FailedQueue(queue)
	for _, name := range []string{queue, failed} {
		if _, err := ch.QueueDeclare(name, true, false, false, false, j.arguments); err != nil {
			return err
		}
	}
	for i := range messages {
		m := j.message(i)
		m.DeliveryMode = amqp.Persistent
		m.Headers = amqp.Table{ladder.HeaderFailureQueue: queue, ladder.HeaderFailureReason: "no such mailbox"}
		m.Body = make([]byte, 256)
		if err := ch.PublishWithContext(ctx, "", failed, false, false, m); err != nil {
			return err
		}
	}
	return nil
}

// reductions returns the work that a classic queue of the virtual host "/" has done so far. The
// management API has the same number, but some seconds later.
func reductions(ctx context.Context, broker *brokertest.Broker, queue string) (int64, error) {
	const ask = `{ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<%q>>)),
		element(2, process_info(amqqueue:get_pid(Queue), reductions)).`
	answer, err := broker.Ctl(ctx, "eval", fmt.Sprintf(ask, queue))
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(answer), 10, 64)
}
