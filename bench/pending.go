package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"gonum.org/v1/plot/plotter"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// pending fills a ladder. It measures the memory and disk space that the broker needs, and how long
// it takes to restart. It also compares the publishing rate with that of an empty ladder on a
// second broker.
func pending(ctx context.Context, l *lab) (_ *section, err error) {
	steps := pick(l, []int{5_000}, []int{100_000, 1_000_000})
	one, err := ladder.New(ladder.Config{})
	if err != nil {
		return nil, err
	}
	var basins [2]*basin
	defer func() {
		for _, b := range basins {
			if b != nil {
				err = errors.Join(err, b.close(ctx))
			}
		}
	}()
	if err := concurrently(len(basins), len(basins), func(i int) (err error) {
		basins[i], err = newBasin(ctx, one)
		return err
	}); err != nil {
		return nil, err
	}
	filled, empty := basins[0], basins[1]

	chunk := pick(l, 250, 10_000)
	const into, beside = "filled", "empty"
	var measured *runs
	// both discards the last results, and publishes a chunk to each broker in turns.
	both := func(rounds int) error {
		measured = new(runs)
		return interleaved(rounds, []string{into, beside}, func(name string) error {
			if name == into {
				rate, err := filled.publish(ctx, chunk)
				measured.add(into, rate)
				return err
			}
			rate, err := empty.publish(ctx, chunk)
			measured.add(beside, rate)
			return errors.Join(err, empty.purge())
		})
	}
	for _, b := range basins { // warm up
		if _, err := b.publish(ctx, chunk); err != nil {
			return nil, err
		}
		if err := b.purge(); err != nil {
			return nil, err
		}
	}
	before, err := measure(ctx, filled.broker)
	if err != nil {
		return nil, err
	}

	t := table{columns: []string{"messages waiting", "publishes per second", "into an empty ladder in turns", "ratio", "broker memory, bytes per message", "disk, bytes per message", "restart, s", "queues, exchanges and bindings"}}
	row := func(waiting int, rest ...string) {
		t.rows = append(t.rows, append([]string{
			strconv.Itoa(waiting), number(measured.median(into)), number(measured.median(beside)), number(measured.ratio(into, beside)),
		}, rest...))
	}
	if err := both(rounds); err != nil {
		return nil, err
	}
	row(0, "–", "–", "–", strconv.FormatInt(before.objects, 10))
	lines := []curve{{name: "into the ladder in which they wait"}, {name: "into an empty one, in turns"}}
	waiting := rounds * chunk
	var added int64
	for i, step := range steps {
		for waiting < step {
			rate, err := filled.publish(ctx, chunk)
			if err != nil {
				return nil, err
			}
			waiting += chunk
			lines[0].points = append(lines[0].points, plotter.XY{X: float64(waiting) / 1000, Y: rate})
			if waiting%(step/5) != 0 {
				continue
			}
			rate, err = empty.publish(ctx, chunk)
			if err := errors.Join(err, empty.purge()); err != nil {
				return nil, err
			}
			lines[1].points = append(lines[1].points, plotter.XY{X: float64(waiting) / 1000, Y: rate})
		}
		now, err := measure(ctx, filled.broker)
		if err != nil {
			return nil, err
		}
		added = max(added, now.objects-before.objects)
		restart, err := filled.restart(ctx, waiting)
		if err != nil {
			return nil, err
		}
		// After the restart, the broker has no background work left from earlier publishes.
		rounds := rounds
		if i == len(steps)-1 {
			rounds = lastRounds
		}
		if err := both(1); err != nil { // warm up
			return nil, err
		}
		if err := both(rounds); err != nil {
			return nil, err
		}
		l.say("%9d waiting: %.0f/s, %.0f/s into an empty ladder, restart %.0f s", step, measured.median(into), measured.median(beside), restart.Seconds())
		row(step,
			number(float64(now.memory-before.memory)/float64(waiting)), number(float64(now.disk-before.disk)/float64(waiting)),
			number(restart.Seconds()), strconv.FormatInt(now.objects, 10))
		waiting += (1 + rounds) * chunk
	}
	return &section{
		title: "Messages waiting",
		text: fmt.Sprintf("Messages of %d bytes with delays that are uniform over 1 to 12 days go to a private broker, in batches of %d. "+
			"In turns with them, the same batches go to a second broker, whose ladder is emptied after each. A rate is the median of %d batches, or of %d in the last row. "+
			"Rates are measured after a restart, when the broker has no background work left. "+
			"Restart is the time from the start of the broker until it reports all messages.", bodySize, chunk, rounds, lastRounds),
		tables:  []table{t},
		figures: []figure{{name: "pending", title: "Publishing while messages wait", x: "thousands of messages waiting", y: "publishes per second", curves: lines}},
		targets: []target{
			{what: fmt.Sprintf("rate with %d waiting to the rate with none", steps[len(steps)-1]), got: measured.ratio(into, beside), want: 0.9},
			{what: "objects that were added while messages waited", got: float64(added), want: 0, atMost: true},
		},
	}, nil
}

// rounds is the number of batches for the median rates of pending, and lastRounds that for the last
// step.
const (
	rounds     = 9
	lastRounds = 15
)

// A basin is a private broker with one ladder and a publisher.
type basin struct {
	broker    *brokertest.Broker
	url       string
	ladder    *ladder.Ladder
	publisher *ladder.Publisher
}

func newBasin(ctx context.Context, l *ladder.Ladder) (*basin, error) {
	broker, url, err := private(ctx)
	if err != nil {
		return nil, err
	}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
	if err != nil {
		return nil, errors.Join(err, broker.Close()) //nolint:contextcheck // it ends when ctx has ended, too
	}
	b := &basin{broker: broker, url: url, ladder: l, publisher: publisher}
	if err := publisher.Ping(ctx); err != nil {
		return nil, errors.Join(err, b.close(ctx))
	}
	return b, nil
}

func (b *basin) close(ctx context.Context) error {
	return errors.Join(b.publisher.Close(context.WithoutCancel(ctx)), b.broker.Close()) //nolint:contextcheck // it ends when ctx has ended, too
}

// publish publishes messages with long delays and returns the rate.
func (b *basin) publish(ctx context.Context, messages int) (perSecond float64, err error) {
	batch := make([]ladder.Message, messages)
	for i := range batch {
		delay := 24*time.Hour + rand.N(11*24*time.Hour)
		batch[i] = ladder.Message{Destination: destination, Delay: delay, Publishing: stamped(time.Time{}, 0)}
	}
	start := time.Now()
	err = b.publisher.PublishBatch(ctx, batch)
	return float64(messages) / time.Since(start).Seconds(), err
}

func (b *basin) purge() error {
	return with(b.url, func(ch *amqp.Channel) error { return purge(ch, b.ladder) })
}

// restart restarts the broker, and returns the time from its start until it reports all messages.
func (b *basin) restart(ctx context.Context, messages int) (time.Duration, error) {
	if err := b.broker.Stop(ctx); err != nil {
		return 0, err
	}
	var queues []string
	for k := range b.ladder.Config().Levels {
		queues = append(queues, b.ladder.Level(k))
	}
	start := time.Now()
	if err := b.broker.Start(ctx); err != nil {
		return 0, err
	}
	// For a moment after the start, queues have no leader and refuse requests.
	waiting, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	for {
		err := waitForReady(waiting, b.url, queues, messages)
		if err == nil {
			break
		}
		if waiting.Err() != nil {
			return 0, err
		}
		time.Sleep(100 * time.Millisecond)
	}
	return time.Since(start), b.publisher.Ping(ctx)
}
