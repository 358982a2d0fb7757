package ladderwatermill

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/rabbitladder/ladder"
)

// received is stored in the context of a message.
type received struct {
	delivery *ladder.Delivery
	handling sync.WaitGroup // runs while PassErrors calls the handler
	err      error          // the handler's, from PassErrors
}

type receivedKey struct{}

func receivedFrom(m *message.Message) *received {
	r, _ := m.Context().Value(receivedKey{}).(*received)
	return r
}

// DeliveryOf returns the delivery of a message from a [Subscriber], which has the number of the
// attempt, for example. It returns nil for other messages.
func DeliveryOf(m *message.Message) *ladder.Delivery {
	if r := receivedFrom(m); r != nil {
		return r.delivery
	}
	return nil
}

// PassErrors is a middleware for a Router that passes the errors of handlers to the [Subscriber]. A
// failed message then has the reason in its headers. A handler can return [ladder.Permanent] to
// send a message to the failed queue at once, and [ladder.RetryAfter] to choose when it is
// delivered again. With [ladder.Unavailable], the subscription holds back during an outage.
func PassErrors(handler message.HandlerFunc) message.HandlerFunc {
	return func(m *message.Message) ([]*message.Message, error) {
		r := receivedFrom(m)
		if r == nil {
			return handler(m)
		}
		r.handling.Add(1)
		defer r.handling.Done()
		produced, err := handler(m)
		r.err = err
		return produced, err
	}
}

// uuidHeader is the header that watermill-amqp uses for a message's UUID.
const uuidHeader = "_watermill_message_uuid"

// message converts the delivery for Watermill. All headers become strings. The ladder's headers are
// dropped; DeliveryOf has them. Delays are dropped because a message that is passed on must not
// wait again, and CC because the ladder refuses it.
func (r *received) message(ctx context.Context) *message.Message {
	m := message.NewMessage(r.delivery.MessageId, r.delivery.Body)
	for key, value := range r.delivery.Headers {
		text := fmt.Sprint(value)
		if bytes, ok := value.([]byte); ok {
			text = string(bytes)
		}
		switch {
		case key == uuidHeader:
			m.UUID = text
		case key == delay.DelayedForKey, key == delay.DelayedUntilKey, key == "CC", strings.HasPrefix(key, "ladder-"):
		default:
			m.Metadata.Set(key, text)
		}
	}
	if asked := lastDelay(r.delivery.Failure); asked != "" {
		m.Metadata.Set(delay.DelayedForKey, asked)
		m.Metadata.Set(delay.DelayedUntilKey, longAgo)
	}
	m.SetContext(context.WithValue(ctx, receivedKey{}, r))
	return m
}

var errNacked = errors.New("nacked without an error from PassErrors")

// nacked returns the reason of a nack, with the delay that the handler requested.
func (r *received) nacked(m *message.Message) error {
	r.handling.Wait() // a handler can nack first, and change the metadata before it returns
	err := r.err
	if err == nil {
		err = errNacked
	}
	duration := m.Metadata.Get(delay.DelayedForKey)
	if duration == "" || m.Metadata.Get(delay.DelayedUntilKey) == longAgo {
		return err
	}
	wait, invalid := time.ParseDuration(duration)
	if invalid != nil {
		return errors.Join(err, invalid)
	}
	return &delayedError{err, wait}
}

// A delayedError sets the delay before the next attempt.
type delayedError struct {
	error
	wait time.Duration
}

const asksFor = "asks for a retry in "

// Error includes the delay. The next attempt reads it from [ladder.Failure].Reason.
func (e *delayedError) Error() string { return fmt.Sprintf("%s%v: %v", asksFor, e.wait, e.error) }

func (e *delayedError) Unwrap() error { return e.error }

// longAgo marks the delay of the last retry. middleware.DelayOnError needs it to compute the next
// one.
const longAgo = "1970-01-01T00:00:00Z"

// lastDelay returns the delay that the handler requested after the last attempt, or "".
func lastDelay(failure *ladder.Failure) string {
	if failure == nil {
		return ""
	}
	rest, found := strings.CutPrefix(failure.Reason, asksFor)
	duration, _, _ := strings.Cut(rest, ":")
	if _, err := time.ParseDuration(duration); !found || err != nil {
		return ""
	}
	return duration
}

// retry is a retry policy that uses the delay requested by the handler, if there is one.
type retry struct{ ladder.RetryPolicy }

func (r retry) Next(attempt int, err error) (time.Duration, bool) {
	wait, again := r.RetryPolicy.Next(attempt, err)
	if delayed, ok := err.(*delayedError); ok { //nolint:errorlint // it is never wrapped, and the methods of other errors may panic
		wait = delayed.wait
	}
	return wait, again
}
