package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

const (
	bareLoop    = "bare loop"
	ourConsumer = "Consumer"
)

// A backlog is a full queue, and the limits within which it is emptied.
type backlog struct {
	ladder                       *ladder.Ladder
	url, queue                   string
	messages, prefetch, handlers int
	handlerTime                  time.Duration
}

// A drainer is a way to consume. Its run calls handled for each message, until ctx ends.
type drainer struct {
	name string
	run  func(ctx context.Context, b backlog, handled func()) error
}

// consume empties a queue with a bare loop, a Consumer and other libraries.
func consume(ctx context.Context, l *lab) (*section, error) {
	ours, err := ladder.New(ladder.Config{Name: "consume", Levels: 4})
	if err != nil {
		return nil, err
	}
	all := []drainer{
		{bareLoop, drainBare},
		{ourConsumer, drainConsumer},
		{"wagslane/go-rabbitmq", drainWagslane},
		{"watermill-amqp, a subscription per handler", drainWatermill},
		{"watermill-amqp, one subscription", func(ctx context.Context, b backlog, handled func()) error {
			b.handlers = 1
			return drainWatermill(ctx, b, handled)
		}},
	}
	s := &section{
		title: "Consuming",
		text: fmt.Sprintf("Each client empties a new quorum queue. The time runs from the first message to the last. "+
			"The bare loop is one goroutine with amqp091-go that acknowledges each message, as wagslane/go-rabbitmq %s and "+
			"watermill-amqp %s do. A subscription of watermill-amqp handles one message at a time, so it is measured in two ways, "+
			"both without a Router: with a subscription per handler, each with its share of the prefetch, rounded up, "+
			"and with one subscription and one handler that have the whole prefetch. It rejects headers that are not strings, "+
			"so its marshaler drops them.",
			moduleVersion("github.com/wagslane/go-rabbitmq"), moduleVersion("github.com/ThreeDotsLabs/watermill-amqp/v3")),
	}
	messages := pick(l, 1_000, 20_000)
	return s, l.inVHost(ctx, "consume", func(url string) error {
		for _, c := range []struct {
			messages, prefetch, handlers int
			handlerTime                  time.Duration
			drainers                     []drainer // the others are compared with the first
			want                         float64   // 0 if there is no target
		}{
			{messages, 20, 10, 0, all, 1.25},
			{messages, 256, 10, 0, all, 1.6},
			{messages / 5, 2, 1, 0, all[:2], 0},
			{messages / 4, 20, 10, time.Millisecond, all[1:4], 0},
		} {
			b := backlog{ladder: ours, url: url, messages: c.messages, prefetch: c.prefetch, handlers: c.handlers, handlerTime: c.handlerTime}
			measured, err := b.compare(ctx, l, c.drainers)
			if err != nil {
				return err
			}
			t := table{
				caption: fmt.Sprintf("Prefetch %d, concurrency %d, handlers that sleep %v, %d messages", c.prefetch, c.handlers, c.handlerTime, c.messages),
				columns: []string{"", "messages per second, median", "lowest", "highest", "to the " + c.drainers[0].name},
			}
			for _, name := range measured.names {
				low, high := measured.spread(name)
				t.rows = append(t.rows, []string{name, number(measured.median(name)), number(low), number(high), number(measured.ratio(name, c.drainers[0].name))})
			}
			s.tables = append(s.tables, t)
			if c.want > 0 {
				what := fmt.Sprintf("Consumer to the bare loop, prefetch %d", c.prefetch)
				s.targets = append(s.targets, target{what: what, got: measured.ratio(ourConsumer, bareLoop), want: c.want})
			}
		}
		return nil
	})
}

// compare lets drainers take turns. Each turn has a new queue, because the broker delivers messages
// again if a channel closes before it has processed their acknowledgements.
func (b backlog) compare(ctx context.Context, l *lab, drainers []drainer) (*runs, error) {
	measured, turn := new(runs), 0
	return measured, interleaved(pick(l, 1, 5), drainers, func(d drainer) error {
		turn++
		b.queue = fmt.Sprintf("bench.consume-%d-%d", b.prefetch, turn)
		rate, err := b.measure(ctx, d)
		if err != nil {
			return fmt.Errorf("%s: %w", d.name, err)
		}
		measured.add(d.name, rate)
		l.say("prefetch %3d, %-42s %6.0f/s", b.prefetch, d.name, rate)
		return nil
	})
}

// measure fills the queue, returns the rate at which a drainer empties it, and deletes it.
func (b backlog) measure(ctx context.Context, d drainer) (float64, error) {
	if err := b.fill(ctx); err != nil {
		return 0, err
	}
	rate, err := b.drain(ctx, d)
	if err != nil {
		return 0, err
	}
	return rate, with(b.url, func(ch *amqp.Channel) error {
		_, err := ch.QueueDelete(b.queue, false, false, false)
		return err
	})
}

// backlogArguments returns the arguments with which a Consumer declares its queue.
func backlogArguments() amqp.Table {
	return amqp.Table{argQueueType: "quorum", "x-delivery-limit": int64(math.MaxInt32)}
}

// fill declares the queue, and returns when all messages are in it.
func (b backlog) fill(ctx context.Context) (err error) {
	publisher, err := ladder.NewPublisher(b.ladder, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{b.url}}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, publisher.Close(context.WithoutCancel(ctx))) }()
	if err := publisher.Ping(ctx); err != nil {
		return err
	}
	if err := with(b.url, func(ch *amqp.Channel) error {
		if _, err := ch.QueueDeclare(b.queue, true, false, false, false, backlogArguments()); err != nil {
			return err
		}
		return b.ladder.Bind(ctx, ch, b.queue, b.queue)
	}); err != nil {
		return err
	}
	batch := make([]ladder.Message, b.messages)
	for i := range batch {
		batch[i] = ladder.Message{Destination: b.queue, Publishing: stamped(time.Time{}, 0)}
	}
	if err := publisher.PublishBatch(ctx, batch); err != nil {
		return err
	}
	return waitForReady(ctx, b.url, []string{b.queue}, b.messages)
}

// drain empties the queue, and returns the messages per second from the first one to the last.
func (b backlog) drain(ctx context.Context, d drainer) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	var n, first, last atomic.Int64
	began := time.Now()
	err := d.run(ctx, b, func() {
		time.Sleep(b.handlerTime)
		switch n.Add(1) {
		case 1:
			first.Store(int64(time.Since(began)))
		case int64(b.messages):
			last.Store(int64(time.Since(began)))
			time.AfterFunc(50*time.Millisecond, cancel) // not all libraries wait for their last acknowledgements
		}
	})
	if err == nil && last.Load() == 0 {
		err = fmt.Errorf("%d of %d messages", n.Load(), b.messages)
	}
	return float64(b.messages) / time.Duration(last.Load()-first.Load()).Seconds(), err
}
