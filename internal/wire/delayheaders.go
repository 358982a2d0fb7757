package wire

import (
	"fmt"
	"maps"
	"math"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/confirm"
)

// This file reads the headers with which programs ask for a delay without this library.

// HeaderDeliveryTime makes a quorum queue of RabbitMQ 4.4 hold a message until a given time. The
// value is an int64 in Unix milliseconds.
const HeaderDeliveryTime = "x-opt-delivery-time"

// HeaderPluginDelay has the delay of the delayed message plugin, in milliseconds.
const HeaderPluginDelay = "x-delay"

// HeaderReceivedDelay repeats the HeaderPluginDelay of a parsed delivery, so that a handler can pass
// the headers on without a new delay. The name is reserved, so a publisher does not send it.
const HeaderReceivedDelay = "ladder-received-delay"

// DeliveryTime returns the time in HeaderDeliveryTime, or the zero time. Like RabbitMQ, it accepts
// an integer or a timestamp. It ignores a time before 2000, whose unit must be wrong.
func DeliveryTime(headers amqp.Table) time.Time {
	var at time.Time
	switch value := headers[HeaderDeliveryTime].(type) {
	case int64: // smaller integers cannot hold such a time
		at = time.UnixMilli(value)
	case time.Time:
		at = value
	}
	if at.Year() < 2000 {
		return time.Time{}
	}
	return at
}

// minDeliveryTime is the lowest plausible value of HeaderDeliveryTime, which is a day in 1985. A time
// in seconds is lower, and so are a delay and a date such as 202701101200.
const minDeliveryTime = 5e11 * time.Millisecond

// RequestedTime returns the time that a publisher's value of HeaderDeliveryTime asks for. Unlike
// RabbitMQ, it accepts any kind of number, and a number as text. An empty value, zero or a negative
// number asks for no time. The error, which wraps confirm.ErrInvalidMessage, is for a time in
// another form, with which the message would be early.
func RequestedTime(value any) (time.Time, error) {
	if value == nil || value == "" {
		return time.Time{}, nil
	}
	if at, ok := value.(time.Time); ok {
		return at, nil
	}
	if sinceEpoch := millis(value); sinceEpoch >= minDeliveryTime {
		return time.Unix(0, 0).Add(sinceEpoch), nil
	}
	text := fmt.Sprint(value)
	if number, err := strconv.ParseFloat(text, 64); err == nil && number <= 0 {
		return time.Time{}, nil
	}
	return time.Time{}, fmt.Errorf("%w: header %s %.40q: must be a time in milliseconds since 1970", confirm.ErrInvalidMessage, HeaderDeliveryTime, text)
}

// RequestedDelay returns the delay that a publisher's value of HeaderPluginDelay asks for, or 0.
// received is the value of HeaderReceivedDelay.
func RequestedDelay(value, received any) time.Duration {
	delay := millis(value)
	if delay == 0 || value == received { // numbers and strings are comparable
		return 0
	}
	return delay
}

// millis reads a positive number of milliseconds, which can be text. It returns 0 for anything else.
func millis(value any) time.Duration {
	if value == nil {
		return 0
	}
	const limit = 9e12 // 285 years, which fit into a Duration
	number, _ := strconv.ParseFloat(fmt.Sprint(value), 64)
	if number > 0 {
		return time.Duration(math.Ceil(min(number, limit))) * time.Millisecond
	}
	return 0
}

// MarkReceivedDelay sets HeaderReceivedDelay in the headers of a parsed delivery.
func MarkReceivedDelay(headers amqp.Table) {
	delete(headers, HeaderReceivedDelay)
	if value := headers[HeaderPluginDelay]; millis(value) > 0 {
		headers[HeaderReceivedDelay] = value
	}
}

// WithoutPluginDelay returns headers with which the plugin's exchange would not delay a message
// again. It does not modify its argument.
func WithoutPluginDelay(headers amqp.Table) amqp.Table {
	if millis(headers[HeaderPluginDelay]) == 0 {
		return headers
	}
	headers = maps.Clone(headers)
	delete(headers, HeaderPluginDelay)
	return headers
}
