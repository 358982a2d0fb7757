package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

const (
	farQueue                = "publish.far"
	withoutDelay, withDelay = "without a delay", "with a delay"
	barePrefix              = "amqp091-go, "
)

// publishFar compares PublishBatch with amqp091-go alone on lines with a longer round trip.
func publishFar(ctx context.Context, l *lab, ours *ladder.Ladder, ch *amqp.Channel) (t table, targets []target, err error) {
	if _, err := ch.QueueDeclare(farQueue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"}); err != nil {
		return t, nil, err
	}
	if err := ours.Bind(ctx, ch, farQueue, destination); err != nil {
		return t, nil, err
	}
	t.columns = []string{"round trip", "PublishBatch, messages per second", "amqp091-go, window of 1,000", "ratio"}
	var results []*runs
	for _, roundTrip := range []time.Duration{2 * time.Millisecond, 20 * time.Millisecond} {
		measured, err := publishThrough(ctx, l, ours, roundTrip)
		if err != nil {
			return t, nil, err
		}
		for _, name := range []string{withoutDelay, withDelay} {
			t.rows = append(t.rows, []string{
				fmt.Sprintf("%d ms, %s", roundTrip.Milliseconds(), name),
				number(measured.median(name)), number(measured.median(barePrefix + name)), number(measured.ratio(name, barePrefix+name)),
			})
		}
		results = append(results, measured)
	}
	return t, []target{
		{what: "at 2 ms, without a delay to a bare window of 1,000", got: results[0].ratio(withoutDelay, barePrefix+withoutDelay), want: 0.75},
		{what: "at 20 ms, without a delay to with a delay", got: results[1].ratio(withoutDelay, withDelay), want: 0.8},
	}, nil
}

// publishThrough measures both clients, with and without a delay, through one proxy.
func publishThrough(ctx context.Context, l *lab, ours *ladder.Ladder, roundTrip time.Duration) (_ *runs, err error) {
	line, err := newProxy(ctx, l.url, roundTrip/2)
	if err != nil {
		return nil, err
	}
	defer line.close()
	publisher, err := ladder.NewPublisher(ours, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{line.url}}, Passive: true})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, publisher.Close(context.WithoutCancel(ctx))) }()
	conn, ch, err := dial(line.url)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()

	n := pick(l, 500, 10_000)
	batch := func(delay time.Duration) error {
		return publisher.PublishBatch(ctx, slices.Repeat([]ladder.Message{{Destination: destination, Delay: delay, Publishing: stamped(time.Time{}, 0)}}, n))
	}
	bare := func(delay time.Duration) error {
		i := 0
		return stream(ctx, ch, window, func() (letter, bool, error) {
			i++
			m, err := bareLetter(ours, delay, i)
			return m, i <= n, err
		})
	}
	if err := errors.Join(batch(0), batch(time.Hour)); err != nil { // warm up
		return nil, err
	}
	type variant struct {
		name  string
		delay time.Duration
		send  func(time.Duration) error
	}
	variants := []variant{{withoutDelay, 0, batch}, {barePrefix + withoutDelay, 0, bare}, {withDelay, time.Hour, batch}, {barePrefix + withDelay, time.Hour, bare}}
	measured := new(runs)
	return measured, interleaved(pick(l, 1, 6), variants, func(v variant) error {
		start := time.Now()
		if err := v.send(v.delay); err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
		rate := float64(n) / time.Since(start).Seconds()
		measured.add(v.name, rate)
		l.say("%v, %-28s %6.0f/s", roundTrip, v.name, rate)
		_, err := ch.QueuePurge(farQueue, false)
		return errors.Join(err, purge(ch, ours))
	})
}
