package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// attempts is how often each message is handled, as with the default retry policy.
const attempts = 10

// asDrawn hides a policy's type, so that a consumer does not move its delays to save hops.
type asDrawn struct{ ladder.RetryPolicy }

// retries compares retries with those of the versions before entry queues, which went straight to
// their queue and waited for the delay that was drawn.
func retries(ctx context.Context, l *lab) (*section, error) {
	const direct, entered = "bench.direct", "bench.entered"
	// The default backoff has as many hops here as with the default unit.
	const unit = 4 * time.Millisecond
	messages := pick(l, 20, 2_000)
	ours, err := ladder.New(ladder.Config{Name: "retries", Unit: unit})
	if err != nil {
		return nil, err
	}
	connection := &ladder.Connection{URLs: []string{l.url}, Logger: slog.New(slog.DiscardHandler)}
	operator, err := ops.New(ops.Config{Ladder: ours, Connection: connection})
	if err != nil {
		return nil, err
	}
	defer operator.Close()
	if err := operator.Declare(ctx, ops.ConsumerObjects{Queue: direct}, ops.ConsumerObjects{Queue: entered}); err != nil {
		return nil, err
	}
	// A passive consumer that does not find this exchange uses no entry queue.
	if err := with(l.url, func(ch *amqp.Channel) error { return ch.ExchangeDelete(ours.EntryQueue(direct), false, false) }); err != nil {
		return nil, err
	}
	s := &section{title: "Retries", text: fmt.Sprintf("A consumer with the default settings handles each of %d messages %d times. "+
		"The rate is taken until four fifths of the attempts are done, while the broker is busy. "+
		"Before entry queues, retries went straight to their queue, and their jitter saved no hops. "+
		"With one hop there is no jitter, so that row shows the cost of the entry alone.", messages, attempts)}
	t := table{columns: []string{"", "attempts per second before entry queues", "today", "ratio"}}
	for _, policy := range []struct {
		name  string
		retry ladder.RetryPolicy
	}{
		{"default backoff", ladder.ExponentialBackoff{Initial: unit}},
		{"one hop", ladder.ExponentialBackoff{Initial: unit, Max: unit, Jitter: -1}},
	} {
		var measured runs
		if err := interleaved(pick(l, 1, 3), []string{direct, entered}, func(queue string) error {
			config := ladder.ConsumerConfig{Connection: connection, Queue: queue, Passive: true, Retry: policy.retry}
			if queue == direct {
				config.Retry = asDrawn{policy.retry}
			}
			rate, err := retryRate(ctx, ours, config, messages)
			measured.add(queue, rate)
			l.say("%-16s %-16s %6.0f/s", policy.name, queue, rate)
			return err
		}); err != nil {
			return nil, err
		}
		ratio := measured.ratio(entered, direct)
		t.rows = append(t.rows, []string{policy.name, number(measured.median(direct)), number(measured.median(entered)), number(ratio)})
		s.targets = append(s.targets, target{what: "retries to those before entry queues, " + policy.name, got: ratio, want: 0.9})
	}
	s.tables = []table{t}
	return s, addJournalCost(ctx, l, s, ours.Config(), connection)
}

// retryRate fills a queue, and returns the attempts per second of a consumer that empties it.
func retryRate(ctx context.Context, l *ladder.Ladder, config ladder.ConsumerConfig, messages int) (float64, error) {
	c, err := ladder.NewConsumer(l, config)
	if err != nil {
		return 0, err
	}
	p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: config.Connection, Passive: true})
	if err != nil {
		return 0, err
	}
	batch := slices.Repeat([]ladder.Message{{Destination: l.RetryDestination(config.Queue), Publishing: stamped(time.Time{}, 0)}}, messages)
	if err := errors.Join(p.PublishBatch(ctx, batch), p.Close(ctx)); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	all := int64(attempts * messages)
	counted := all * 4 / 5
	var n, start, end atomic.Int64
	err = c.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
		switch n.Add(1) {
		case 1:
			start.Store(time.Now().UnixNano())
		case counted:
			end.Store(time.Now().UnixNano())
		case all:
			cancel()
		}
		if d.Attempt < attempts {
			return errors.New("busy")
		}
		return nil
	})
	if err == nil && n.Load() != all {
		err = fmt.Errorf("%d of %d attempts", n.Load(), all)
	}
	return float64(counted) / time.Duration(end.Load()-start.Load()).Seconds(), err
}
