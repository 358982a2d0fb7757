package main

import (
	"context"
	"fmt"
	"math"
	"math/bits"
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
	undelayedIs   = "one queue, no delay"
	slackNone     = "ladder"
	fourServices  = "ladder, four entry queues"
	boundDirectly = "ladder, bound directly"
	slackPercent  = "ladder, slack 1 %"
	slackEighth   = "ladder, slack 12.5 %"
	nserviceBusIs = "NServiceBus copy"
	kombuIs       = "Kombu copy"
)

func capacitySystems(queueType ladder.QueueType) ([]*system, error) {
	var systems []*system
	for _, of := range []struct {
		name     string
		services int
		config   ladder.Config
	}{
		{slackNone, 1, ladder.Config{}},
		{fourServices, 4, ladder.Config{}},
		{boundDirectly, 0, ladder.Config{}},
		{slackPercent, 1, ladder.Config{Slack: 0.01}},
		{slackEighth, 1, ladder.Config{Slack: 0.125}},
	} {
		of.config.Name, of.config.Unit, of.config.QueueType = "capacity", capacityUnit, queueType
		s, err := servicesSystem(of.name, of.config, of.services)
		if err != nil {
			return nil, err
		}
		systems = append(systems, s)
	}
	return append(systems, nserviceBus(capacityUnit, queueType), kombu(capacityUnit, queueType)), nil
}

// undelayed is the physical limit: the sink alone, which messages enter directly.
func undelayed(queueType ladder.QueueType) *system {
	return &system{
		name: undelayedIs, topology: ladder.Topology{Queues: []ladder.Queue{sinkQueue(queueType)}},
		route: func(time.Duration) (exchange, key string, err error) { return "", sinkName, nil },
	}
}

// A contender is a system with the load that saturates it.
type contender struct {
	*system
	load load
	hops float64
	// limit is the rate that the load allows, or NaN: the messages on their way, divided by the mean
	// delay.
	limit float64
}

// contenders returns the systems of the scenario capacity. One with fewer hops is faster, and gets
// more messages to stay far below the limit. The slow ones would need too long to warm up with
// that many.
func contenders(l *lab, queueType ladder.QueueType) ([]contender, error) {
	systems, err := capacitySystems(queueType)
	if err != nil {
		return nil, err
	}
	if l.quick { // one of ours and one other
		systems = slices.DeleteFunc(systems, func(of *system) bool { return !slices.Contains([]string{slackEighth, kombuIs}, of.name) })
	}
	if queueType == ladder.Classic { // quorum queues show the effect of slack
		systems = slices.DeleteFunc(systems, func(of *system) bool { return of.ours && of.name != slackNone })
	}
	all := []contender{{system: undelayed(queueType), load: usualLoad(l), limit: math.NaN()}}
	for _, of := range systems {
		delay, hops, err := encoded(of)
		if err != nil {
			return nil, err
		}
		c := contender{system: of, load: usualLoad(l), hops: hops}
		if !l.quick {
			c.load.onTheirWay = 1000 * int(math.Round(hopsOnTheirWay/hops/1000))
		}
		c.limit = float64(c.load.onTheirWay) / delay.Seconds()
		all = append(all, c)
	}
	return all, nil
}

func capacity(ctx context.Context, l *lab) (*section, error) {
	s, measured, err := capacityOf(ctx, l, ladder.Quorum, pick(l, 1, 3))
	if err != nil {
		return nil, err
	}
	s.targets = append(
		s.targets,
		target{what: "one entry queue to a direct binding", got: measured.ratio(slackNone, boundDirectly), want: 0.75},
		target{what: "four entry queues to a direct binding", got: measured.ratio(fourServices, boundDirectly), want: 0.9},
		target{what: "slack 1 % to NServiceBus", got: measured.ratio(slackPercent, nserviceBusIs), want: 1.6},
		target{what: "slack 12.5 % to NServiceBus", got: measured.ratio(slackEighth, nserviceBusIs), want: 2},
		target{what: "slack 12.5 % to Kombu", got: measured.ratio(slackEighth, kombuIs), want: 2.5},
	)
	return s, nil
}

func capacityClassic(ctx context.Context, l *lab) (*section, error) {
	if l.quick {
		return &section{title: "Capacity, classic queues", text: "Not measured in a quick run."}, nil
	}
	s, _, err := capacityOf(ctx, l, ladder.Classic, 2)
	return s, err
}

// capacityOf measures how many messages per second each system sustains from publish to delivery.
func capacityOf(ctx context.Context, l *lab, queueType ladder.QueueType, rounds int) (*section, *runs, error) {
	all, err := contenders(l, queueType)
	if err != nil {
		return nil, nil, err
	}
	var measured runs
	if err := interleaved(rounds, all, func(c contender) error {
		rate, err := sustained(ctx, c.load, l.url, c.system)
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		measured.add(c.name, rate)
		l.say("%-8s %-24s %6.0f/s", queueType, c.name, rate)
		return nil
	}); err != nil {
		return nil, nil, err
	}
	t := table{
		caption: fmt.Sprintf("%s queues, median of %d", queueType, rounds),
		columns: []string{
			"", "messages per second", "lowest", "highest", "to no delay", "to NServiceBus", "to Kombu",
			"hops, mean", "hops per second", "on their way", "limit by the delay",
		},
	}
	f := figure{name: "capacity-" + string(queueType), title: fmt.Sprintf("Delayed messages per second, %s queues", queueType), x: "messages per second, from publish to delivery"}
	var closest float64
	for _, c := range all {
		rate := measured.median(c.name)
		low, high := measured.spread(c.name)
		t.rows = append(t.rows, []string{
			c.name, number(rate), number(low), number(high), number(measured.ratio(c.name, undelayedIs)),
			number(measured.ratio(c.name, nserviceBusIs)), number(measured.ratio(c.name, kombuIs)),
			number(c.hops), number(c.hops * rate), strconv.Itoa(c.load.onTheirWay), number(c.limit),
		})
		f.bars = append(f.bars, bar{name: c.name, value: rate, ours: c.ours})
		if !math.IsNaN(c.limit) {
			closest = max(closest, rate/c.limit)
		}
	}
	return &section{
		title: fmt.Sprintf("Capacity, %s queues", queueType),
		text: fmt.Sprintf("Messages per second from publish to delivery, with a fixed number on their way: one bare sender publishes "+
			"the next one when one arrives. Delays are uniform over 1 to %d units of %s. NServiceBus's and Kombu's ladders have 28 "+
			"levels, ours %d. Theirs bind the queue directly. Ours lead through an entry queue, which the hops don't count. "+
			"Without a delay, messages go straight into the queue that the others end in, so that is the physical limit. "+
			"The warm-up lasts until as many messages have arrived as are on their way, but at least %s and at most %s. Then %s are measured. "+
			"The last column is the method's own limit: the messages on their way, divided by the mean delay. A system close to it "+
			"could do more, so systems with fewer hops get more messages.",
			capacityRange-1, capacityUnit, ladder.DefaultLevels, usualLoad(l).leastWarmUp.Round(time.Second), warmUp.Round(time.Second), usualLoad(l).window),
		tables: []table{t}, figures: []figure{f},
		targets: []target{{what: "the rate that is closest to its limit by the delay, to that limit", got: closest, want: 0.75, atMost: true}},
	}, &measured, nil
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
		words, _, _ := strings.Cut(key, destination)
		written := strings.ReplaceAll(words, ".", "")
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
	// hopsOnTheirWay is the messages on their way times their mean hops. There are 6 without slack.
	hopsOnTheirWay = 6 * onTheirWay
	quickWindow    = time.Second
	fullWindow     = 3 * time.Second
	longestDelay   = capacityRange * capacityUnit
	// warmUp limits the time for warming up.
	warmUp = 2 * longestDelay
)

func usualLoad(l *lab) load {
	return pick(l,
		load{longest: capacityRange - 1, onTheirWay: quickOnTheirWay, warmUp: warmUp, window: quickWindow},
		load{longest: capacityRange - 1, onTheirWay: onTheirWay, warmUp: warmUp, window: fullWindow, leastWarmUp: longestDelay})
}
