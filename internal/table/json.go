package table

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// ForJSON returns a copy of headers in which strings replace the values that JSON cannot represent.
// It omits the "proof" in the header ladder.origin: that signature can be derived from the
// consumer's password, so a reader could use it to guess the password.
func ForJSON(headers amqp.Table) amqp.Table {
	if headers == nil {
		return nil
	}
	shown := amqp.Table{}
	for name, value := range headers {
		shown[name] = valueForJSON(value)
	}
	if origin, ok := shown["ladder.origin"].(amqp.Table); ok {
		delete(origin, "proof")
	}
	return shown
}

func valueForJSON(value any) any {
	switch value := value.(type) {
	case amqp.Table:
		return ForJSON(value)
	case []any:
		shown := slices.Clone(value)
		for i, element := range value {
			shown[i] = valueForJSON(element)
		}
		return shown
	case time.Time:
		return value.Format(time.RFC3339Nano)
	}
	if _, err := json.Marshal(value); err != nil {
		return fmt.Sprint(value) // NaN or infinite
	}
	return value
}
