package main

import (
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

// exchangeFlag adds --exchange to the commands that prepare a deployment.
type exchangeFlag struct {
	Exchange []string `help:"An exchange of yours that gets delayed messages. Can be repeated." placeholder:"NAME" sep:"none"`
}

// exchanges returns the sorted names of --exchange, without duplicates.
func (f exchangeFlag) exchanges(l *ladder.Ladder) ([]string, error) {
	return slices.Compact(slices.Sorted(slices.Values(f.Exchange))), checkExchanges(l, f.Exchange...)
}

// checkExchanges returns an error if l cannot delay messages to exchanges with these names.
func checkExchanges(l *ladder.Ladder, names ...string) error {
	for _, name := range names {
		if err := inside.Of(l).CheckExchange(l, name); err != nil {
			return err
		}
	}
	return nil
}
