package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// A starter starts a client, calls ready as soon as the client is, and stops it again.
type starter struct {
	name string
	run  func(url string, ready func()) error
	most float64 // the target for round trips, or 0 if the client is not ours
}

// start measures how long clients need until they can work, near the broker and far from it.
func start(ctx context.Context, l *lab) (*section, error) {
	delay, rounds := pick(l, time.Millisecond, 25*time.Millisecond), pick(l, 1, 3)
	ours, err := ladder.New(ladder.Config{Name: "start", Levels: pick(l, 4, ladder.DefaultLevels)})
	if err != nil {
		return nil, err
	}
	starters := []starter{
		{"amqp091-go, to the first confirm", barePublisher(ctx, ours), 0},
		{"passive Publisher", firstConfirm(ctx, ours, true), 12},
		{"Publisher", firstConfirm(ctx, ours, false), 12},
		{"amqp091-go, until it consumes", bareConsumer("start.1"), 0},
		{"Consumer, 1 destination", readyConsumer(ctx, ours, "start.1", 1), 25},
		{"Consumer, 50 destinations", readyConsumer(ctx, ours, "start.50", 50), 25},
	}
	var near, far, trips, calls, refusals runs
	if err := l.inVHost(ctx, "start", func(url string) error {
		for _, s := range slices.Backward(starters) { // the consumers declare what the others need
			if _, err := s.timed(url, func() {}); err != nil {
				return err
			}
		}
		return interleaved(rounds, starters, func(s starter) error {
			took, err := s.timed(url, func() {})
			if err != nil {
				return err
			}
			near.add(s.name, milliseconds(took))
			p, err := newProxy(ctx, url, delay)
			if err != nil {
				return err
			}
			defer p.close()
			var seen traffic
			if took, err = s.timed(p.url, func() { seen = p.traffic() }); err != nil {
				return err
			}
			far.add(s.name, milliseconds(took))
			trips.add(s.name, float64(seen.trips))
			calls.add(s.name, float64(seen.calls))
			refusals.add(s.name, float64(seen.refusals))
			l.say("%-34s %6.0f ms, %d round trips", s.name, milliseconds(took), seen.trips)
			return nil
		})
	}); err != nil {
		return nil, err
	}
	first, err := firstDeclaration(ctx, l, ours, rounds)
	if err != nil {
		return nil, err
	}
	cluster, err := startOnCluster(ctx, l, delay)
	if err != nil {
		return nil, err
	}

	t := table{
		caption: fmt.Sprintf("The ladder exists, median of %d", rounds),
		columns: []string{"", "round trips", "far, ms", "near, ms", "calls", "errors in the broker's log"},
	}
	f := figure{name: "start", title: fmt.Sprintf("Start with %s for a round trip", 2*delay), x: "milliseconds"}
	var targets []target
	for _, s := range starters {
		t.rows = append(t.rows, []string{
			s.name, whole(trips.median(s.name)), number(far.median(s.name)), number(near.median(s.name)),
			whole(calls.median(s.name)), whole(refusals.median(s.name)),
		})
		f.bars = append(f.bars, bar{name: s.name, value: far.median(s.name), ours: s.most > 0})
		if s.most > 0 {
			targets = append(targets, target{what: "round trips, " + s.name, got: trips.median(s.name), want: s.most, atMost: true})
		}
	}
	return &section{
		title: "Start, far from the broker",
		text: fmt.Sprintf("The time from nothing to a publisher's first confirm, or until a consumer is ready, with a ladder of %d levels. "+
			"Far means through a proxy that delays each direction by %s, except for TCP's handshake. The proxy counts the longest chain "+
			"of round trips that follow each other, the calls, and the channels that the broker closes with an error. amqp091-go "+
			"alone declares and checks nothing, so it is the limit. The cluster's nodes share this machine. There, the delays "+
			"are random, from an hour to a day, and `Declare` declares the whole ladder again on one near connection.", ours.Config().Levels, delay),
		tables: []table{t, first, cluster}, figures: []figure{f}, targets: targets,
	}, nil
}

// firstDeclaration measures the declaration of a ladder in an empty virtual host.
func firstDeclaration(ctx context.Context, l *lab, ours *ladder.Ladder, rounds int) (table, error) {
	bare := starter{name: "amqp091-go, one call at a time", run: func(url string, ready func()) error {
		if err := with(url, (&system{topology: ours.Topology()}).declare); err != nil {
			return err
		}
		return barePublisher(ctx, ours)(url, ready)
	}}
	starters := []starter{bare, {name: "Publisher", run: firstConfirm(ctx, ours, false)}}
	var measured runs
	if err := interleaved(rounds, starters, func(s starter) error {
		return l.inVHost(ctx, "empty", func(url string) error {
			took, err := s.timed(url, func() {})
			measured.add(s.name, milliseconds(took))
			l.say("%-34s %6.0f ms in an empty virtual host", s.name, milliseconds(took))
			return err
		})
	}); err != nil {
		return table{}, err
	}
	t := table{
		caption: fmt.Sprintf("An empty virtual host, near, median of %d", rounds),
		columns: []string{"", "to the first confirm, ms", "lowest", "highest", "to amqp091-go"},
	}
	for _, s := range starters {
		low, high := measured.spread(s.name)
		t.rows = append(t.rows, []string{s.name, number(measured.median(s.name)), number(low), number(high), number(measured.ratio(s.name, bare.name))})
	}
	return t, nil
}

// timed runs the starter, and returns how long the client needed to be ready.
func (s starter) timed(url string, ready func()) (took time.Duration, err error) {
	began := time.Now()
	if err := s.run(url, func() { took = time.Since(began); ready() }); err != nil {
		return 0, fmt.Errorf("%s: %w", s.name, err)
	}
	return took, nil
}

// quietly returns a Connection that logs only warnings and errors.
func quietly(urls ...string) *ladder.Connection {
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return &ladder.Connection{URLs: urls, Logger: logger}
}

// startDelay fits into the quick run's ladder.
const startDelay = 8 * time.Second

func barePublisher(ctx context.Context, l *ladder.Ladder) func(string, func()) error {
	return func(url string, ready func()) error {
		return with(url, func(ch *amqp.Channel) error {
			r, err := l.Route(startDelay, destination)
			if err != nil {
				return err
			}
			left := 1
			if err := stream(ctx, ch, window, func() (letter, bool, error) {
				left--
				return letter{exchange: r.Exchange, key: r.Key, mandatory: true, publishing: stamped(time.Time{}, 0)}, left >= 0, nil
			}); err != nil {
				return err
			}
			ready()
			return nil
		})
	}
}

func firstConfirm(ctx context.Context, l *ladder.Ladder, passive bool) func(string, func()) error {
	return func(url string, ready func()) error {
		p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: quietly(url), Passive: passive})
		if err != nil {
			return err
		}
		if err = p.PublishDelayed(ctx, destination, startDelay, stamped(time.Time{}, 0)); err == nil {
			ready()
		}
		return errors.Join(err, p.Close(context.WithoutCancel(ctx)))
	}
}

func bareConsumer(queue string) func(string, func()) error {
	return func(url string, ready func()) error {
		return with(url, func(ch *amqp.Channel) error {
			if err := subscribe(ch, queue); err != nil {
				return err
			}
			ready()
			return nil
		})
	}
}

// subscribe consumes an empty queue with amqp091-go alone.
func subscribe(ch *amqp.Channel, queue string) error {
	if err := ch.Qos(prefetch, 0, false); err != nil {
		return err
	}
	_, err := ch.Consume(queue, "", false, false, false, false, nil)
	return err
}

func readyConsumer(ctx context.Context, l *ladder.Ladder, queue string, destinations int) func(string, func()) error {
	return func(url string, ready func()) error {
		config := ladder.ConsumerConfig{Connection: quietly(url), Queue: queue}
		for i := range destinations {
			config.Destinations = append(config.Destinations, queue+"."+strconv.Itoa(i))
		}
		return whileConsuming(ctx, l, []ladder.ConsumerConfig{config}, func([]*ladder.Consumer) error { ready(); return nil })
	}
}

// whileConsuming runs consumers whose handlers do nothing. It calls use when all are ready, and then
// stops them.
func whileConsuming(ctx context.Context, l *ladder.Ladder, configs []ladder.ConsumerConfig, use func([]*ladder.Consumer) error) error {
	var consumers []*ladder.Consumer
	var parts []ladder.Part
	for _, config := range configs {
		c, err := ladder.NewConsumer(l, config)
		if err != nil {
			return err
		}
		consumers, parts = append(consumers, c), append(parts, c.With(func(context.Context, *ladder.Delivery) error { return nil }))
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- ladder.Run(running, parts...) }()
	for _, c := range consumers {
		select {
		case <-c.Ready():
		case err := <-ended:
			return errors.Join(errors.New("the consumers ended before they were ready"), err)
		}
	}
	err := use(consumers)
	stop()
	return errors.Join(err, <-ended)
}
