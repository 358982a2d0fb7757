package main

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
)

const (
	capacityUnit = time.Millisecond
	// capacityRange is the exclusive upper bound of delays, in units. They are uniform over 12
	// bits.
	capacityRange = 1 << 12
)

// Names of the systems in the report.
const (
	slackNone     = "ladder"
	slackPercent  = "ladder, slack 1 %"
	slackEighth   = "ladder, slack 12.5 %"
	slackQuarter  = "ladder, slack 25 %"
	nserviceBusIs = "NServiceBus copy"
	kombuIs       = "Kombu copy"
)

func capacitySystems(queueType ladder.QueueType) ([]*system, error) {
	var systems []*system
	for _, of := range []struct {
		name   string
		config ladder.Config
	}{
		{slackNone, ladder.Config{}},
		{slackPercent, ladder.Config{Slack: 0.01}},
		{slackEighth, ladder.Config{Slack: 0.125}},
		{slackQuarter, ladder.Config{Slack: 0.25}},
	} {
		of.config.Name, of.config.Unit, of.config.QueueType = "capacity", capacityUnit, queueType
		s, err := ladderSystem(of.name, of.config)
		if err != nil {
			return nil, err
		}
		systems = append(systems, s)
	}
	return append(systems, nserviceBus(capacityUnit, queueType), kombu(capacityUnit, queueType)), nil
}

// capacity measures how many messages per second each system sustains from publish to delivery.
func capacity(ctx context.Context, l *lab) (*section, error) {
	s := &section{
		title: "Capacity",
		text: fmt.Sprintf("Messages per second from publish to delivery, with %d on their way at any time: one bare sender publishes "+
			"the next one when one arrives. Delays are uniform over 1 to %d units of %s. NServiceBus's and Kombu's ladders have 28 "+
			"levels, ours %d. After a warm-up in which as many messages arrive as are on their way, or of %s if that takes longer, %s are measured. "+
			"The last column is the upper limit of the rate: the messages on their way, divided by the mean delay. A system close to it could do more.",
			pick(l, quickOnTheirWay, onTheirWay), capacityRange-1, capacityUnit, ladder.DefaultLevels, warmUp.Round(time.Second), pick(l, quickWindow, fullWindow)),
	}
	for _, queueType := range []ladder.QueueType{ladder.Quorum, ladder.Classic} {
		systems, err := capacitySystems(queueType)
		if err != nil {
			return nil, err
		}
		rounds := pick(l, 1, 4)
		if queueType == ladder.Classic {
			rounds = pick(l, 0, 2)
		}
		if l.quick { // one of ours and one other
			systems = slices.DeleteFunc(systems, func(of *system) bool { return !slices.Contains([]string{slackEighth, kombuIs}, of.name) })
		}
		var measured runs
		if err := interleaved(rounds, systems, func(of *system) error {
			rate, err := sustained(ctx, usualLoad(l), l.url, of)
			if err != nil {
				return fmt.Errorf("%s, %s queues: %w", of.name, queueType, err)
			}
			measured.add(of.name, rate)
			l.say("%-8s %-24s %6.0f/s", queueType, of.name, rate)
			return nil
		}); err != nil {
			return nil, err
		}
		if rounds == 0 {
			continue
		}
		t := table{
			caption: fmt.Sprintf("%s queues, median of %d", queueType, rounds),
			columns: []string{"", "messages per second", "lowest", "highest", "to NServiceBus", "to Kombu", "hops, mean", "hops per second", "limit by the delay"},
		}
		f := figure{name: "capacity-" + string(queueType), title: fmt.Sprintf("Delayed messages per second, %s queues", queueType), x: "messages per second, from publish to delivery"}
		for _, of := range systems {
			low, high := measured.spread(of.name)
			delay, hops, err := encoded(of)
			if err != nil {
				return nil, err
			}
			t.rows = append(t.rows, []string{
				of.name, number(measured.median(of.name)), number(low), number(high),
				number(measured.ratio(of.name, nserviceBusIs)), number(measured.ratio(of.name, kombuIs)),
				number(hops), number(hops * measured.median(of.name)),
				number(float64(pick(l, quickOnTheirWay, onTheirWay)) / delay.Seconds()),
			})
			f.bars = append(f.bars, bar{name: of.name, value: measured.median(of.name), ours: of.ours})
		}
		s.tables, s.figures = append(s.tables, t), append(s.figures, f)
		if queueType == ladder.Quorum {
			s.targets = []target{
				{what: "slack 1 % to NServiceBus", got: measured.ratio(slackPercent, nserviceBusIs), want: 1.6},
				{what: "slack 12.5 % to NServiceBus", got: measured.ratio(slackEighth, nserviceBusIs), want: 2},
				{what: "slack 12.5 % to Kombu", got: measured.ratio(slackEighth, kombuIs), want: 2.5},
			}
		}
	}
	return s, nil
}

// encoded returns the mean delay and the mean number of hops of capacity's messages, according to
// their routing keys. Slack makes the delay longer than requested.
func encoded(of *system) (delay time.Duration, hops float64, err error) {
	const all = capacityRange - 1
	for units := 1; units <= all; units++ {
		_, key, err := of.route(time.Duration(units) * capacityUnit)
		if err != nil {
			return 0, 0, err
		}
		written := strings.ReplaceAll(strings.TrimSuffix(key, destination), ".", "")
		value, err := strconv.ParseUint(written, 2, 32)
		if err != nil {
			return 0, 0, err
		}
		delay += time.Duration(value) * capacityUnit
		hops += float64(bits.OnesCount64(value))
	}
	return delay / all, hops / all, nil
}

const (
	quickOnTheirWay = 2_000
	onTheirWay      = 8_000
	quickWindow     = time.Second
	fullWindow      = 2 * time.Second
	// warmUp limits the time for warming up: twice the longest delay.
	warmUp = 2 * capacityRange * capacityUnit
)

// A load says how sustained measures.
type load struct {
	onTheirWay     int
	warmUp, window time.Duration
}

func usualLoad(l *lab) load {
	return load{onTheirWay: pick(l, quickOnTheirWay, onTheirWay), warmUp: warmUp, window: pick(l, quickWindow, fullWindow)}
}

// sustained declares a system, keeps a constant number of messages on their way through it, and
// returns the rate of arrivals. Then it removes the system.
func sustained(ctx context.Context, load load, url string, of *system) (perSecond float64, err error) {
	if err := with(url, of.declare); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, with(url, of.remove)) }()
	conn, ch, err := dial(url)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	arriving, err := openSink(url)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, arriving.close()) }()

	places := make(chan struct{}, load.onTheirWay)
	enough := make(chan struct{})
	receiving, failed := context.WithCancelCause(ctx)
	defer failed(nil)
	sent := make(chan error, 1)
	go func() {
		random := rand.New(rand.NewPCG(3, 4))
		err := stream(ctx, ch, window, func() (letter, bool, error) {
			select {
			case places <- struct{}{}:
			case <-enough:
				return letter{}, false, nil
			case <-ctx.Done():
				return letter{}, false, context.Cause(ctx)
			}
			delay := time.Duration(1+random.Int64N(capacityRange-1)) * capacityUnit
			exchange, key, err := of.route(delay)
			return letter{exchange: exchange, key: key, publishing: of.message(delay, 0)}, true, err
		})
		if err != nil {
			failed(fmt.Errorf("sending: %w", err)) // nothing more will arrive
		}
		sent <- err
	}()
	start := time.Now()
	var from, to time.Time
	arrived, early, counted := 0, 0, 0
	err = arriving.take(receiving, func(body []byte, at time.Time) bool {
		<-places
		arrived++
		if due, _ := unstamp(body); of.ours && at.Before(due) {
			early++
		}
		switch {
		case !from.IsZero():
			counted++
			to = at
		case arrived >= load.onTheirWay || at.Sub(start) > load.warmUp:
			from, to = at, at
		}
		return to.Sub(from) < load.window
	})
	close(enough)
	if failure := <-sent; err == nil {
		err = failure
	}
	if err == nil && early > 0 {
		err = fmt.Errorf("%d of %d messages were early", early, arrived)
	}
	if err != nil {
		return 0, err
	}
	return float64(counted) / to.Sub(from).Seconds(), nil
}

// settings measures the effect of the broker's settings, on a private broker.
func settings(ctx context.Context, l *lab) (_ *section, err error) {
	broker, url, err := private(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, broker.Close()) }() //nolint:contextcheck // it ends when ctx has ended, too
	of, err := ladderSystem(slackNone, ladder.Config{Name: "settings", Unit: capacityUnit})
	if err != nil {
		return nil, err
	}
	const (
		workers = "dead_letter_worker_consumer_prefetch"
		soft    = "quorum_commands_soft_limit"
	)
	variants := []struct {
		name          string
		workers, soft int
	}{
		{"as they are by default", 32, 32},
		{workers + " = 256", 256, 32},
		{soft + " = 256", 32, 256},
	}
	if l.quick {
		variants = variants[:1]
	}
	if !l.quick { // warm up
		if _, err := sustained(ctx, usualLoad(&lab{quick: true}), url, of); err != nil {
			return nil, err
		}
	}
	var measured runs
	if err := interleaved(pick(l, 1, 2), variants, func(v struct {
		name          string
		workers, soft int
	},
	) error {
		set := fmt.Sprintf("application:set_env(rabbit, %s, %d), application:set_env(rabbit, %s, %d).", workers, v.workers, soft, v.soft)
		if _, err := broker.Ctl(ctx, "eval", set); err != nil {
			return err
		}
		rate, err := sustained(ctx, usualLoad(l), url, of)
		if err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
		measured.add(v.name, rate)
		l.say("%-48s %6.0f/s", v.name, rate)
		return nil
	}); err != nil {
		return nil, err
	}
	t := table{columns: []string{"setting", "messages per second, median", "lowest", "highest", "to the default"}}
	for _, v := range variants {
		low, high := measured.spread(v.name)
		t.rows = append(t.rows, []string{v.name, number(measured.median(v.name)), number(low), number(high), number(measured.ratio(v.name, variants[0].name))})
	}
	return &section{
		title:  "Settings of the broker",
		text:   "Capacity of the ladder without slack, with quorum queues. The queues are declared again after each change of a setting.",
		tables: []table{t},
	}, nil
}
