package ops

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file has what Declare and Definitions need for ConsumerObjects.Bindings.

// boundExchanges validates the consumers' Bindings. It returns the exchanges of all consumers
// together, and those of each consumer.
func boundExchanges(l *ladder.Ladder, consumers []ConsumerObjects) (all []binder.Exchange, ofEach [][]binder.Exchange, err error) {
	var bindings []ladder.ExchangeBinding
	for _, c := range consumers {
		exchanges, err := broker.Internals.BoundExchanges(l, c.Bindings)
		if err != nil {
			return nil, nil, err
		}
		ofEach = append(ofEach, exchanges)
		bindings = append(bindings, c.Bindings...)
	}
	all, err = broker.Internals.BoundExchanges(l, bindings)
	return all, ofEach, err
}

// checkArgumentsForJSON accepts only the arguments that keep their type in a definitions file.
func checkArgumentsForJSON(exchange string, arguments map[string]any) error {
	for _, name := range slices.Sorted(maps.Keys(arguments)) {
		if value := arguments[name]; !fitsJSON(name) || !fitsJSON(value) {
			return fmt.Errorf("%w: binding to exchange %q: argument %q is the %T %.100v: "+
				"a definitions file can have only a bool, an int, an int64, a float64 or a string, and only valid UTF-8",
				ladder.ErrInvalidConfig, exchange, name, value, value)
		}
	}
	return nil
}

func fitsJSON(value any) bool {
	switch v := value.(type) {
	case bool, int64, float64:
		return true
	case string:
		return utf8.ValidString(v)
	}
	return false
}

// argumentsForJSON gives each whole float64 a fraction, or RabbitMQ would import an integer.
func argumentsForJSON(arguments map[string]any) map[string]any {
	object := orEmpty(maps.Clone(arguments))
	for name, value := range object {
		if number, ok := value.(float64); ok && number == math.Trunc(number) {
			object[name] = json.Number(strconv.FormatFloat(number, 'f', 1, 64))
		}
	}
	return object
}
