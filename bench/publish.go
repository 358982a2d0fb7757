package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// publish measures the rate of confirmed messages: with the Publisher in several ways, and with
// amqp091-go alone and the same number of outstanding confirms. All variants use the same queues
// and routing keys.
func publish(ctx context.Context, l *lab) (_ *section, err error) {
	ours, err := ladder.New(ladder.Config{Name: "publish", Levels: 12, MaxHoldingDelay: levelsOnly})
	if err != nil {
		return nil, err
	}
	publisher, err := ladder.NewPublisher(ours, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{l.url}}})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, publisher.Close(context.WithoutCancel(ctx))) }()
	conn, ch, err := dial(l.url)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()

	messages := pick(l, 2_000, 10_000)
	// Delays are long enough that no message falls due during the run. They start in three level
	// queues.
	delay := func(i int) time.Duration { return time.Duration(512+i%(4096-512)) * time.Second }
	bare := func(most int) func(n int) error {
		return func(n int) error {
			i := 0
			return stream(ctx, ch, most, func() (letter, bool, error) {
				if i == n {
					return letter{}, false, nil
				}
				i++
				m, err := bareLetter(ours, delay(i), i)
				return m, true, err
			})
		}
	}
	goroutines := func(most int) func(n int) error {
		return func(n int) error {
			return concurrently(most, n, func(i int) error {
				return publisher.PublishDelayed(ctx, destination, delay(i), stamped(time.Time{}, 0))
			})
		}
	}
	batch := func(n int) error {
		all := make([]ladder.Message, n)
		for i := range all {
			all[i] = ladder.Message{Destination: destination, Delay: delay(i), Publishing: stamped(time.Time{}, 0)}
		}
		return publisher.PublishBatch(ctx, all)
	}
	type variant struct {
		name string
		part int // divides the number of messages, because some variants are slow
		send func(n int) error
	}
	const (
		bareOne, bareMany         = "amqp091-go, one by one", "amqp091-go, window of 1,000"
		bare64                    = "amqp091-go, window of 64"
		one, eight, goroutines64  = "PublishDelayed, 1 goroutine", "PublishDelayed, 8 goroutines", "PublishDelayed, 64 goroutines"
		goroutines256, batchOfAll = "PublishDelayed, 256 goroutines", "PublishBatch"
	)
	variants := []variant{
		{bareOne, 10, bare(1)},
		{bare64, 1, bare(64)},
		{bareMany, 1, bare(window)},
		{one, 10, goroutines(1)},
		{eight, 4, goroutines(8)},
		{goroutines64, 1, goroutines(64)},
		{goroutines256, 1, goroutines(256)},
		{batchOfAll, 1, batch},
	}
	if err := batch(messages); err != nil { // warm up
		return nil, err
	}
	var measured runs
	if err := interleaved(pick(l, 1, 6), variants, func(v variant) error {
		if err := purge(ch, ours); err != nil {
			return err
		}
		n := messages / v.part
		start := time.Now()
		if err := v.send(n); err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
		measured.add(v.name, float64(n)/time.Since(start).Seconds())
		l.say("%-34s %6.0f/s", v.name, float64(n)/time.Since(start).Seconds())
		return nil
	}); err != nil {
		return nil, err
	}
	if err := purge(ch, ours); err != nil {
		return nil, err
	}

	far, farTargets, err := publishFar(ctx, l, ours, ch)
	if err != nil {
		return nil, err
	}

	t := table{columns: []string{"", "messages per second, median", "lowest", "highest", "to the bare window of 1,000"}}
	f := figure{name: "publish", title: "Confirmed publishes per second", x: "messages per second"}
	for _, v := range variants {
		low, high := measured.spread(v.name)
		t.rows = append(t.rows, []string{v.name, number(measured.median(v.name)), number(low), number(high), number(measured.ratio(v.name, bareMany))})
		f.bars = append(f.bars, bar{name: v.name, value: measured.median(v.name), ours: v.name[0] == 'P'})
	}
	return &section{
		title: "Publishing",
		text: fmt.Sprintf("Persistent, mandatory messages of %d bytes into three quorum queues, each confirmed. amqp091-go alone sends the same "+
			"exchanges, keys, properties and headers from one goroutine. In the second table, a proxy adds the round trip, and all "+
			"messages go into one quorum queue.", bodySize),
		tables: []table{t, far}, figures: []figure{f},
		targets: append([]target{
			{what: "64 goroutines to a bare window of 64", got: measured.ratio(goroutines64, bare64), want: 0.95},
			{what: "64 goroutines to one by one", got: measured.ratio(goroutines64, bareOne), want: 4},
			{what: "PublishBatch to a bare window of 1,000", got: measured.ratio(batchOfAll, bareMany), want: 0.95},
			{what: "PublishBatch to one by one", got: measured.ratio(batchOfAll, bareOne), want: 4},
		}, farTargets...),
	}, nil
}

// bareLetter returns the same message as a Publisher would send.
func bareLetter(l *ladder.Ladder, delay time.Duration, id int) (letter, error) {
	r, err := l.Route(delay, destination)
	due := time.Now().Add(delay)
	m := letter{exchange: r.Exchange, key: r.Key, mandatory: true, publishing: stamped(due, 0)}
	m.publishing.MessageId = fmt.Sprintf("%032d", id)
	m.publishing.Timestamp = due
	m.publishing.Headers = amqp.Table{ladder.HeaderNotBefore: due.UnixMilli(), "BCC": []any{destination}}
	return m, err
}

// purge empties the level queues.
func purge(ch *amqp.Channel, l *ladder.Ladder) error {
	for k := range l.Config().Levels {
		if _, err := ch.QueuePurge(l.Level(k), false); err != nil {
			return fmt.Errorf("purging %s: %w", l.Level(k), err)
		}
	}
	return nil
}
