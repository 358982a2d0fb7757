package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/inside"
)

// exchangeSystem returns a ladder that delays messages to a topic exchange with one subscriber.
func exchangeSystem(name string, config ladder.Config) (*system, error) {
	const users = "bench.events"
	l, err := ladder.New(config)
	if err != nil {
		return nil, err
	}
	t, more := l.Topology(), topologyOf(inside.Of(l).Routes(l).ToExchange(users))
	t.Exchanges = slices.Concat(t.Exchanges, more.Exchanges, []ladder.Exchange{{Name: users, Kind: amqp.ExchangeTopic}})
	t.Queues = slices.Concat(t.Queues, more.Queues, []ladder.Queue{sinkQueue(ladder.Quorum)})
	t.Bindings = slices.Concat(t.Bindings, more.Bindings, []ladder.Binding{{Source: users, Destination: sinkName, Target: ladder.ToQueue, Key: "bench.*"}})
	return &system{name: name, ours: true, keyAsCC: true, topology: t, route: func(d time.Duration) (exchange, key string, err error) {
		r, err := l.Route(d, entry.ExchangeAddress(users))
		return r.Exchange, r.Key, err
	}}, nil
}

// toExchange compares the capacity for a user's exchange with that for a destination.
func toExchange(ctx context.Context, l *lab) (*section, error) {
	config := ladder.Config{Name: "capacity", Unit: capacityUnit}
	plain, err := ladderSystem("to a destination", config)
	if err != nil {
		return nil, err
	}
	routed, err := exchangeSystem("to an exchange", config)
	if err != nil {
		return nil, err
	}
	systems, rounds := pick(l, []*system{routed}, []*system{plain, routed}), pick(l, 1, 3)
	var measured runs
	if err := interleaved(rounds, systems, func(of *system) error {
		rate, err := sustained(ctx, usualLoad(l), l.url, of)
		if err != nil {
			return fmt.Errorf("%s: %w", of.name, err)
		}
		measured.add(of.name, rate)
		l.say("%-24s %6.0f/s", of.name, rate)
		return nil
	}); err != nil {
		return nil, err
	}
	t := table{caption: fmt.Sprintf("median of %d", rounds), columns: []string{"", "messages per second", "lowest", "highest"}}
	for _, of := range systems {
		low, high := measured.spread(of.name)
		t.rows = append(t.rows, []string{of.name, number(measured.median(of.name)), number(low), number(high)})
	}
	return &section{
		title: "Delays to an exchange",
		text: "The method is that of the capacity, with quorum queues and without slack. The exchange is a topic exchange with one " +
			"subscriber. The destination's messages pass through the entry queue of one queue.",
		tables:  []table{t},
		targets: []target{{what: "an exchange to a destination", got: measured.ratio(routed.name, plain.name), want: 0.75}},
	}, nil
}
