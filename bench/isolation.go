package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/loadgen"
)

// A harm is a fault that could slow down the other callers of a publisher.
type harm struct {
	name string
	// callers is the number of other callers. Each publishes a message per pause, and they
	// alternate between the delays.
	callers  int
	interval time.Duration
	delays   []time.Duration
	// do causes the fault until end is called.
	do func(ctx context.Context, on *ground) (end func() error, err error)
}

// A ground is the environment of a harm. The ladder has levels of one, two and four hours.
type ground struct {
	broker     *brokertest.Broker
	url, vhost string
	ladder     *ladder.Ladder
	publisher  *ladder.Publisher
}

// limitedUser is allowed to publish to only one destination in the first level.
const limitedUser = "limited"

var harms = []harm{
	{
		name: "2 refused publishes a second", callers: 50, interval: 55 * time.Millisecond, delays: []time.Duration{time.Hour, 2 * time.Hour},
		do: func(ctx context.Context, on *ground) (func() error, error) {
			stop := loadgen.Repeat(time.Second/2, func() {
				_ = on.publisher.PublishDelayed(ctx, "forbidden", time.Hour, amqp.Publishing{}) // fails, as it should
			})
			return func() error { stop(); return nil }, nil
		},
	},
	{
		name: "a deleted level exchange", callers: 300, interval: 10 * time.Millisecond, delays: []time.Duration{time.Hour, 2 * time.Hour, 4 * time.Hour},
		do: func(_ context.Context, on *ground) (func() error, error) {
			return func() error { return nil }, with(on.url, func(ch *amqp.Channel) error {
				return ch.ExchangeDelete(on.ladder.Level(1), false, false)
			})
		},
	},
	{
		name: "50 publishes a second to a dead level", callers: 50, interval: 55 * time.Millisecond, delays: []time.Duration{time.Hour, 2 * time.Hour},
		do: func(ctx context.Context, on *ground) (func() error, error) {
			if err := on.publisher.PublishDelayed(ctx, destination, 4*time.Hour, amqp.Publishing{}); err != nil {
				return nil, err
			}
			if err := on.broker.SuspendQueue(ctx, on.vhost, on.ladder.Level(2)); err != nil {
				return nil, err
			}
			stop := loadgen.Repeat(time.Second/50, func() {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				_ = on.publisher.PublishDelayed(ctx, destination, 4*time.Hour, amqp.Publishing{}) // times out
			})
			return func() error {
				stop()
				return on.broker.ResumeQueue(context.WithoutCancel(ctx), on.vhost, on.ladder.Level(2))
			}, nil
		},
	},
}

// isolation measures whether callers of one publisher slow down each other.
func isolation(ctx context.Context, l *lab) (_ *section, err error) {
	broker, err := brokertest.StartPrivate(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, broker.Close()) }() //nolint:contextcheck // it ends when ctx has ended, too
	period := pick(l, time.Second, 10*time.Second)
	t := table{columns: []string{"", "others without it, messages per second", "with it", "with it to without", "slowest publish, s", "failed publishes"}}
	var targets []target
	for i, h := range harms {
		r, err := h.measure(ctx, broker, fmt.Sprintf("isolation-%d", i), period)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", h.name, err)
		}
		l.say("%-38s %4.0f/s without, %4.0f/s with, slowest %.1f s, %d failed", h.name, r.without, r.with, r.slowest.Seconds(), r.failed)
		t.rows = append(t.rows, []string{
			h.name, number(r.without), number(r.with), number(r.with / r.without), number(r.slowest.Seconds()), strconv.Itoa(r.failed),
		})
		targets = append(targets,
			target{what: h.name + ": the others' rate to that without", got: r.with / r.without, want: 0.9},
			target{what: h.name + ": the slowest publish of the others, s", got: r.slowest.Seconds(), want: 5, atMost: true})
	}
	return &section{
		title: "Isolation",
		text: fmt.Sprintf("Callers share one publisher. They publish at a steady pace for %s, and for another %s while other publishes fail.",
			period, period),
		tables: []table{t}, targets: targets,
	}, nil
}

// suffered is the effect of a harm on the other callers.
type suffered struct {
	without, with float64 // confirmed publishes per second
	slowest       time.Duration
	failed        int
}

func (h harm) measure(ctx context.Context, broker *brokertest.Broker, vhost string, period time.Duration) (r suffered, err error) {
	on := &ground{broker: broker, vhost: vhost, url: broker.URL(vhost)}
	if on.ladder, err = ladder.New(ladder.Config{Name: "isolation", Unit: time.Hour, Levels: 3}); err != nil {
		return r, err
	}
	if err := errors.Join(
		broker.CreateVHost(ctx, vhost),
		broker.AddUser(ctx, limitedUser, limitedUser, vhost, ".*", ".*", ".*"),
		with(on.url, func(ch *amqp.Channel) error { return on.ladder.Declare(ctx, ch) }), // RabbitMQ 4 needs it for PermitTopics
		broker.PermitTopics(ctx, limitedUser, vhost, on.ladder.Level(0), `\.`+destination+"$", ".*"),
	); err != nil {
		return r, err
	}
	on.publisher, err = ladder.NewPublisher(on.ladder, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{broker.UserURL(limitedUser, limitedUser, vhost)}}})
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, on.publisher.Close(context.WithoutCancel(ctx))) }()

	others := loadgen.Start(h.callers, h.interval, func(i int) error {
		return on.publisher.PublishDelayed(ctx, destination, h.delays[i%len(h.delays)], stamped(time.Time{}, 0))
	})
	defer others.End()
	r.without = others.Rate(period)
	end, err := h.do(ctx, on)
	if err != nil {
		return r, err
	}
	r.with = others.Rate(period)
	if err := end(); err != nil {
		return r, err
	}
	slowest, failed := others.End()
	r.slowest, r.failed = slowest, len(failed)
	return r, nil
}
