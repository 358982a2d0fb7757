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
	workerSetting         = "dead_letter_worker_consumer_prefetch"
	defaultWorkerPrefetch = 32
	raisedPrefetch        = 256
	defaultsAre           = "default settings"
	raisedWorkersAre      = workerSetting + " = 256"
)

// settings measures the figures that size a broker, and the effect of the settings that matter on a
// slow disk. It uses a private broker.
func settings(ctx context.Context, shared *lab) (_ *section, err error) {
	l := *shared
	if l.broker, l.url, err = private(ctx); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, l.broker.Close()) }() //nolint:contextcheck // it ends when ctx has ended, too
	s := &section{
		title: "Sizing and settings",
		text: "All queues are quorum queues, and are declared again for each turn. Delays, consuming and lateness are measured " +
			"as in the scenarios capacity, consume and lateness. Messages that are due together are published as fast as possible " +
			"with the same delay, and their time runs from the first arrival to the last. A ratio is the median of the rounds' ratios.",
	}
	// The first two parts also warm the broker up.
	for _, part := range []func(context.Context, *lab) (table, error){settingsConsume, settingsBurst, settingsLateness, settingsCapacity} {
		t, err := part(ctx, &l)
		if err != nil {
			return nil, err
		}
		s.tables = append(s.tables, t)
	}
	return s, nil
}

// A setup is one variant in the scenario settings.
type setup struct {
	name           string
	workerPrefetch int
	rate           func() (float64, error)
}

// compareSetups lets setups take turns. The table has their rates, and a column of ratios for each
// name in bases. A quick run measures only the first setup.
func compareSetups(ctx context.Context, l *lab, caption string, setups []setup, bases ...string) (table, error) {
	var measured runs
	if err := interleaved(pick(l, 1, 3), pick(l, setups[:1], setups), func(s setup) error {
		rate, err := s.measure(ctx, l)
		if err != nil {
			return fmt.Errorf("%s, %s: %w", caption, s.name, err)
		}
		measured.add(s.name, rate)
		l.say("%-38s %-42s %6.0f/s", caption, s.name, rate)
		return nil
	}); err != nil {
		return table{}, err
	}
	t := table{caption: caption, columns: []string{"", "messages per second, median", "lowest", "highest"}}
	for _, base := range bases {
		t.columns = append(t.columns, "to "+base)
	}
	for _, name := range measured.names {
		low, high := measured.spread(name)
		row := []string{name, number(measured.median(name)), number(low), number(high)}
		for _, base := range bases {
			row = append(row, number(measured.ratio(name, base)))
		}
		t.rows = append(t.rows, row)
	}
	return t, nil
}

// measure returns the rate with the setup's setting, and then restores the default. The setting
// affects only queues that are declared in between.
func (s setup) measure(ctx context.Context, l *lab) (float64, error) {
	set := func(prefetch int) error {
		return l.broker.Eval(ctx, fmt.Sprintf("application:set_env(rabbit, %s, %d).", workerSetting, prefetch))
	}
	if err := set(s.workerPrefetch); err != nil {
		return 0, err
	}
	rate, err := s.rate()
	return rate, errors.Join(err, set(defaultWorkerPrefetch))
}

func settingsCapacity(ctx context.Context, l *lab) (table, error) {
	all, err := contenders(l, ladder.Quorum)
	if err != nil {
		return table{}, err
	}
	var setups []setup
	for _, c := range all {
		rate := func() (float64, error) { return sustained(ctx, c.load, l.url, c.system) }
		switch c.name {
		case slackNone:
			setups = append(setups, setup{defaultsAre, defaultWorkerPrefetch, rate}, setup{raisedWorkersAre, raisedPrefetch, rate})
		case boundDirectly, slackPercent, slackEighth, nserviceBusIs:
			setups = append(setups, setup{c.name, defaultWorkerPrefetch, rate})
		}
	}
	return compareSetups(ctx, l, "Delays, six hops without slack", setups, defaultsAre, boundDirectly, nserviceBusIs)
}

func settingsBurst(ctx context.Context, l *lab) (table, error) {
	messages, delay := pick(l, 500, 20_000), pick(l, 100*time.Millisecond, 4*time.Second)
	of, err := ladderSystem(slackNone, ladder.Config{Name: "burst", Unit: delay, Levels: 1})
	if err != nil {
		return table{}, err
	}
	rate := func() (float64, error) { return burst(ctx, l.url, of, messages, delay) }
	return compareSetups(ctx, l, fmt.Sprintf("%d messages due together, one hop", messages),
		[]setup{{defaultsAre, defaultWorkerPrefetch, rate}, {raisedWorkersAre, raisedPrefetch, rate}}, defaultsAre)
}

// burst declares a system, publishes messages with one delay as fast as possible, and returns the
// rate from the first arrival to the last. Then it removes the system.
func burst(ctx context.Context, url string, of *system, messages int, delay time.Duration) (perSecond float64, err error) {
	if err := with(url, of.declare); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, with(url, of.remove)) }()
	arriving, err := openSink(url)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, arriving.close()) }()

	ctx, failed := context.WithCancelCause(ctx)
	defer failed(nil)
	sent := make(chan error, 1)
	go func() {
		n := 0
		err := with(url, func(ch *amqp.Channel) error {
			return stream(ctx, ch, window, func() (letter, bool, error) {
				n++
				exchange, key, err := of.route(delay)
				return letter{exchange: exchange, key: key, publishing: of.message(delay, 0)}, n <= messages, err
			})
		})
		if err != nil {
			failed(nil) // nothing more will arrive
		}
		sent <- err
	}()
	var arrivals []time.Time
	err = arriving.take(ctx, func(_ []byte, at time.Time) bool {
		arrivals = append(arrivals, at)
		return len(arrivals) < messages
	})
	if err := errors.Join(<-sent, err); err != nil {
		return 0, err
	}
	return float64(messages) / arrivals[messages-1].Sub(arrivals[0]).Seconds(), nil
}

func settingsConsume(ctx context.Context, l *lab) (table, error) {
	ours, err := ladder.New(ladder.Config{Name: "consume", Levels: 1})
	if err != nil {
		return table{}, err
	}
	turn := 0
	rate := func(prefetch int) func() (float64, error) {
		return func() (float64, error) {
			turn++
			b := backlog{ladder: ours, url: l.url, queue: fmt.Sprint("bench.consume-", turn), messages: pick(l, 500, 20_000), prefetch: prefetch}
			return b.measure(ctx, drainer{ourConsumer, drainConsumer})
		}
	}
	return compareSetups(ctx, l, "A consumer with quick handlers",
		[]setup{{defaultsAre, defaultWorkerPrefetch, rate(0)}, {"Prefetch 256", defaultWorkerPrefetch, rate(raisedPrefetch)}}, defaultsAre)
}

func settingsLateness(ctx context.Context, l *lab) (table, error) {
	of, err := ladderSystem(slackNone, ladder.Config{Name: "lateness", Unit: latenessUnit, Levels: pick(l, 1, ladder.DefaultLevels)})
	if err != nil {
		return table{}, err
	}
	var all []time.Duration
	for range pick(l, 1, 3) {
		late, _, err := steady(ctx, l, of, pick(l, []time.Duration{latenessUnit}, latenessDelays(l)), 500)
		if err != nil {
			return table{}, fmt.Errorf("lateness: %w", err)
		}
		all = append(all, late...)
	}
	slices.Sort(all)
	return table{
		caption: "Lateness at 500 per second",
		columns: []string{"", "p50, ms", "p90, ms", "p99, ms", "max, ms", "early", "messages"},
		rows:    [][]string{append([]string{defaultsAre}, describe(all)...)},
	}, nil
}
