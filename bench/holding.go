package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// holdingSystem returns a ladder whose messages take turns among some of its holding queues, as
// those of so many destinations would.
func holdingSystem(name string, queues int) (*system, error) {
	config := ladder.Config{Name: "holding", Unit: capacityUnit}
	s, err := ladderSystem(name, config)
	if err != nil {
		return nil, err
	}
	l, err := ladder.New(config)
	if err != nil {
		return nil, err
	}
	objects, names, key := l.Holding(), l.HoldingQueues(), string(l.AppendKey(nil, 1, destination))
	s.topology.Exchanges = append(s.topology.Exchanges, objects.Exchanges...)
	s.topology.Queues = append(s.topology.Queues, objects.Queues...)
	s.topology.Bindings = append(s.topology.Bindings, objects.Bindings...)
	var turn atomic.Int64
	s.route = func(time.Duration) (string, string, error) { return names[int(turn.Add(1))%queues], key, nil }
	s.holds = true
	return s, nil
}

// message returns a stamped message for the system. For a holding queue it has the instant and the
// expiration that a Publisher sets.
func (s *system) message(delay time.Duration, n uint32) amqp.Publishing {
	due := time.Now().Add(delay)
	msg := stamped(due, n)
	if s.holds {
		msg.Headers = amqp.Table{"x-opt-delivery-time": due.Add(time.Millisecond - 1).UnixMilli()}
		msg.Expiration = strconv.FormatUint(ceiling(delay, time.Millisecond), 10)
	}
	return msg
}

// holding compares holding queues with the levels and with NServiceBus's ladder.
func holding(ctx context.Context, l *lab) (*section, error) {
	s := &section{title: "Holding queues", text: "Not measured: holding queues need RabbitMQ 4.4."}
	if !l.holds {
		return s, nil
	}
	all, err := holdingSystem("eight holding queues", 8)
	if err != nil {
		return nil, err
	}
	one, err := holdingSystem("one holding queue", 1)
	if err != nil {
		return nil, err
	}
	// The usual load would limit the rate to 3,900 per second.
	load := pick(l, usualLoad(l), load{longest: capacityRange - 1, onTheirWay: 3 * onTheirWay, warmUp: 3 * warmUp, window: 8 * time.Second, leastWarmUp: longestDelay})
	s.text = fmt.Sprintf("Capacity and lateness are measured as above, but with %d messages on their way, for %s. "+
		"The messages of one destination use one holding queue.", load.onTheirWay, load.window)
	if err := holdingCapacity(ctx, l, s, load, all, one); err != nil {
		return nil, err
	}
	return s, holdingLateness(ctx, l, s, all, one)
}

func holdingCapacity(ctx context.Context, l *lab, s *section, load load, held ...*system) error {
	levels, err := ladderSystem("levels", ladder.Config{Name: "capacity", Unit: capacityUnit})
	if err != nil {
		return err
	}
	systems := slices.Concat(held, []*system{levels, nserviceBus(capacityUnit, ladder.Quorum)})
	var measured runs
	if err := interleaved(pick(l, 1, 3), systems, func(of *system) error {
		rate, err := sustained(ctx, load, l.url, of)
		if err != nil {
			return fmt.Errorf("%s: %w", of.name, err)
		}
		measured.add(of.name, rate)
		l.say("%-24s %6.0f/s", of.name, rate)
		return nil
	}); err != nil {
		return err
	}
	s.tables = append(s.tables, compared(&measured, systems, "messages per second", nserviceBusIs))
	for _, of := range held {
		s.targets = append(s.targets, target{what: of.name + " to NServiceBus", got: measured.ratio(of.name, nserviceBusIs), want: 3})
	}
	return nil
}

func holdingLateness(ctx context.Context, l *lab, s *section, held ...*system) error {
	levels, err := ladderSystem("levels", ladder.Config{Name: "lateness", Unit: latenessUnit})
	if err != nil {
		return err
	}
	delays := latenessDelays(l)
	floor := ttlQueues(delays, ladder.Quorum)
	systems := slices.Concat(held, []*system{levels, floor})
	var measured runs
	if err := interleaved(pick(l, 1, 5), systems, func(of *system) error {
		late, _, err := steady(ctx, l, of, delays, 500)
		if err != nil {
			return fmt.Errorf("%s: %w", of.name, err)
		}
		slices.Sort(late)
		if of.ours && late[0] < 0 {
			return fmt.Errorf("%s: a message was %v early", of.name, -late[0])
		}
		p99 := milliseconds(percentile(late, 0.99))
		measured.add(of.name, p99)
		l.say("%-24s p99 %6.1f ms", of.name, p99)
		return nil
	}); err != nil {
		return err
	}
	s.tables = append(s.tables, compared(&measured, systems, "p99 lateness at 500 per second, ms", floor.name))
	for _, of := range held {
		s.targets = append(s.targets, target{what: "p99 of " + of.name + " to the floor's", got: measured.ratio(of.name, floor.name), want: 1.5, atMost: true})
	}
	return nil
}

// compared returns a table with the median of each system, and its ratio to the system base.
func compared(measured *runs, systems []*system, what, base string) table {
	t := table{columns: []string{"", what, "lowest", "highest", "to " + base}}
	for _, of := range systems {
		low, high := measured.spread(of.name)
		t.rows = append(t.rows, []string{of.name, number(measured.median(of.name)), number(low), number(high), number(measured.ratio(of.name, base))})
	}
	return t
}
