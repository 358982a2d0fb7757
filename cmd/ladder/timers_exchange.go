package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/timer"
)

// timersExchangeFlag adds --exchange to the commands for timers and schedules.
type timersExchangeFlag struct {
	Exchange string `help:"The exchange of yours that the messages go to. The destination is then the routing key, which can be empty." placeholder:"NAME"`
}

// stored returns the destination under which the database has the timers of a command's argument.
func (f timersExchangeFlag) stored(argument string) string {
	if f.Exchange == "" {
		return argument
	}
	return timer.ToExchange(f.Exchange, argument)
}

// storedOrAll is like stored, for an optional argument. Without the argument, it returns "".
func (f timersExchangeFlag) storedOrAll(argument *string) (string, error) {
	if f.Exchange != "" && argument == nil {
		return "", fmt.Errorf(`%w: --exchange needs a routing key as the destination, or "" for an empty one: %s shows them`,
			errUsage, commandline.For("timers list"))
	}
	return f.stored(optional.OrZero(argument)), nil
}

// exchangeFields are added to the rows of a list, because the stored destination is hard to read.
type exchangeFields struct {
	Exchange   string  `json:"exchange,omitempty"`
	RoutingKey *string `json:"routing_key,omitempty"`
}

func exchangeFieldsOf(destination string) exchangeFields {
	exchange, routingKey := timerroute.Split(destination)
	if exchange == "" {
		return exchangeFields{}
	}
	return exchangeFields{Exchange: exchange, RoutingKey: &routingKey}
}

func (f exchangeFields) appendTo(record ...string) []string {
	return append(record, f.Exchange, optional.OrZero(f.RoutingKey))
}

// timersCommandFor is like [commandline.For], for a command whose first argument is a destination.
func timersCommandFor(verb, destination string, more ...string) string {
	verb, argument := timerroute.Command(verb, destination)
	return commandline.For(verb, append([]string{argument}, more...)...)
}

func isForExchange(destination string) bool {
	exchange, _ := timerroute.Split(destination)
	return exchange != ""
}

// printExchangeHint is called if nothing was found for a destination. It names --exchange if the
// database has timers or schedules for exchanges. Errors are ignored, because the command has
// already given its answer.
func printExchangeHint(ctx context.Context, flags *ladderFlags, stdio streams, destination string) {
	if destination == "" || isForExchange(destination) {
		return
	}
	var all []string
	_ = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) (err error) {
		all, err = timers.Destinations(ctx, db)
		return err
	})
	var isNamed bool
	for _, other := range all {
		exchange, routingKey := timerroute.Split(other)
		mayBeMeant := routingKey == destination || exchange == destination
		if exchange != "" && mayBeMeant {
			isNamed = true
			fmt.Fprintf(stdio.err, "There are timers or schedules for %s. To select them, pass this as the destination: %s%s\n",
				timerroute.Describe(other), suggest.Flag("--exchange", exchange), suggest.Arguments(suggest.Word, routingKey))
		}
	}
	mayHaveExchanges := len(all) == maxDestinations || slices.ContainsFunc(all, isForExchange)
	if !isNamed && mayHaveExchanges {
		fmt.Fprintf(stdio.err, "For an exchange, pass --exchange NAME ROUTING-KEY. %s shows the destinations.\n", commandline.For("timers list"))
	}
}
