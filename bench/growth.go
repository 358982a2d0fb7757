package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// growth sends messages with different delays, through the ladder and with a queue per delay. The
// latter is declared before each publish, as machinery does.
func growth(ctx context.Context, l *lab) (_ *section, err error) {
	broker, url, err := private(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, broker.Close()) }() //nolint:contextcheck // it ends when ctx has ended, too
	const senders = 4
	delays := pick(l, 300, 3_000)
	t := table{columns: []string{"", "queues, exchanges and bindings that were added", "broker memory, MiB", "seconds"}}
	s := &section{
		title: "Growth of the topology",
		text: fmt.Sprintf("%d messages with different delays, from %d senders, once, on a private broker. A queue per delay is classic, has an expiry, and is "+
			"declared before each publish. The ladder has %d levels of quorum queues. Memory is the increase of the broker's memory.", delays, senders, ladder.DefaultLevels),
	}
	delay := func(i int) time.Duration { return time.Duration(3600+i) * time.Second }
	f := figure{name: "growth", title: fmt.Sprintf("Objects for %d different delays", delays), x: "queues, exchanges and bindings"}
	for _, of := range []struct {
		name string
		send func() error
	}{
		{"ladder", func() error {
			one, err := ladder.New(ladder.Config{})
			if err != nil {
				return err
			}
			publisher, err := ladder.NewPublisher(one, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
			if err != nil {
				return err
			}
			if err := publisher.Ping(ctx); err != nil {
				return errors.Join(err, publisher.Close(context.WithoutCancel(ctx)))
			}
			err = concurrently(senders, delays, func(i int) error {
				return publisher.PublishDelayed(ctx, destination, delay(i), stamped(time.Time{}, 0))
			})
			return errors.Join(err, publisher.Close(context.WithoutCancel(ctx)))
		}},
		{"a queue per delay", func() error {
			return concurrently(senders, senders, func(sender int) error {
				return with(url, func(ch *amqp.Channel) error {
					if err := ch.Confirm(false); err != nil {
						return err
					}
					for i := sender; i < delays; i += senders {
						if err := intoOwnQueue(ctx, ch, delay(i)); err != nil {
							return err
						}
					}
					return nil
				})
			})
		}},
	} {
		before, err := measure(ctx, broker)
		if err != nil {
			return nil, err
		}
		start := time.Now()
		if err := of.send(); err != nil {
			return nil, fmt.Errorf("%s: %w", of.name, err)
		}
		took := time.Since(start)
		after, err := measure(ctx, broker)
		if err != nil {
			return nil, err
		}
		added := after.objects - before.objects
		l.say("%-20s %6d objects, %.0f s", of.name, added, took.Seconds())
		t.rows = append(t.rows, []string{of.name, strconv.FormatInt(added, 10), number(float64(after.memory-before.memory) / (1 << 20)), number(took.Seconds())})
		f.bars = append(f.bars, bar{name: of.name, value: float64(added), ours: of.name == "ladder"})
	}
	s.tables, s.figures = []table{t}, []figure{f}
	return s, nil
}

// intoOwnQueue declares the queue of a delay and publishes a message into it.
func intoOwnQueue(ctx context.Context, ch *amqp.Channel, delay time.Duration) error {
	ttl := delay.Milliseconds()
	name := fmt.Sprintf("delay.%d.%s", ttl, destination)
	_, err := ch.QueueDeclare(name, true, false, false, false, amqp.Table{
		"x-dead-letter-exchange": "", "x-dead-letter-routing-key": sinkName, "x-message-ttl": ttl, "x-expires": 2 * ttl,
	})
	if err != nil {
		return err
	}
	confirm, err := ch.PublishWithDeferredConfirmWithContext(ctx, "", name, false, false, stamped(time.Time{}, 0))
	if err != nil {
		return err
	}
	acked, err := confirm.WaitContext(ctx)
	if err == nil && !acked {
		err = errNacked
	}
	return err
}
