package ladderwatermill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

// A deliveryState links a Watermill message to its delivery and to its handler's result. The state
// is stored in the message's context.
type deliveryState struct {
	delivery   *ladder.Delivery
	handling   sync.WaitGroup // nonzero while PassErrors calls the handler
	handlerErr error          // set by PassErrors
}

type deliveryStateKey struct{}

func deliveryStateOf(m *message.Message) *deliveryState {
	r, _ := m.Context().Value(deliveryStateKey{}).(*deliveryState)
	return r
}

// DeliveryOf returns the delivery behind a message, for example to read the number of the attempt.
// It returns nil if the message did not come from a [Subscriber].
func DeliveryOf(m *message.Message) *ladder.Delivery {
	if r := deliveryStateOf(m); r != nil {
		return r.delivery
	}
	return nil
}

// PassErrors is a Router middleware that passes the errors of handlers to the [Subscriber]. A
// failed message then has the reason in its headers. A handler can return [ladder.Permanent] to
// send a message to the failed queue at once, [ladder.RetryAfter] to choose the time of the next
// attempt, or [ladder.Unavailable] to pause the subscription during an outage.
func PassErrors(handler message.HandlerFunc) message.HandlerFunc {
	return func(m *message.Message) ([]*message.Message, error) {
		r := deliveryStateOf(m)
		if r == nil {
			return handler(m)
		}
		r.handling.Add(1)
		defer r.handling.Done()
		produced, err := handler(m)
		r.handlerErr = err
		return produced, err
	}
}

// uuidHeader is the header that watermill-amqp uses for a message's UUID.
const uuidHeader = "_watermill_message_uuid"

// toMessage converts the delivery to a Watermill message. Headers become string metadata, except
// the "ladder-" headers, which remain available through DeliveryOf. The original delay and the CC
// header are dropped too, in case a handler publishes the message again: the delay would apply
// twice, and the publisher would reject CC.
func (r *deliveryState) toMessage(ctx context.Context) *message.Message {
	m := message.NewMessage(r.delivery.MessageId, r.delivery.Body)
	for key, value := range r.delivery.Headers {
		text := fmt.Sprint(value)
		if bytes, ok := value.([]byte); ok {
			text = string(bytes)
		}
		switch {
		case key == uuidHeader:
			m.UUID = text
		case key == wire.HeaderReceivedDelay:
			m.Metadata.Set(key, text) // or the header x-delay would delay a message that is passed on
		case key == delay.DelayedForKey, key == delay.DelayedUntilKey, key == "CC", strings.HasPrefix(key, "ladder-"):
		default:
			m.Metadata.Set(key, text)
		}
	}
	if asked := previousDelay(r.delivery.Failure); asked != "" {
		m.Metadata.Set(delay.DelayedForKey, asked)
		m.Metadata.Set(delay.DelayedUntilKey, previousDelayMarker)
	}
	m.SetContext(context.WithValue(ctx, deliveryStateKey{}, r))
	return m
}

var errNacked = errors.New("nacked without an error from PassErrors")

// nackError returns the error for a nacked message, including any retry delay that the handler has
// set in the metadata.
func (r *deliveryState) nackError(m *message.Message) error {
	// Wait for the handler to return, because it can still change the metadata after its nack.
	r.handling.Wait()
	err := cmp.Or(r.handlerErr, errNacked)
	duration := m.Metadata.Get(delay.DelayedForKey)
	if duration == "" || m.Metadata.Get(delay.DelayedUntilKey) == previousDelayMarker {
		return err
	}
	wait, invalid := time.ParseDuration(duration)
	if invalid != nil {
		return errors.Join(err, invalid)
	}
	return &retryDelayError{err, wait}
}

// A retryDelayError sets the delay before the next attempt.
type retryDelayError struct {
	error
	wait time.Duration
}

const retryDelayPrefix = "asks for a retry in "

// Error puts the delay into the text, so that the next attempt finds it in [ladder.Failure].Reason.
func (e *retryDelayError) Error() string {
	return fmt.Sprintf("%s%v: %v", retryDelayPrefix, e.wait, e.error)
}

func (e *retryDelayError) Unwrap() error { return e.error }

// previousDelayMarker is a dummy value for DelayedUntilKey. It shows that DelayedForKey still holds
// the previous retry's delay, and not a new one from the handler. middleware.DelayOnError needs the
// previous delay to compute the next.
const previousDelayMarker = "1970-01-01T00:00:00Z"

// previousDelay returns the delay that the handler requested after the last attempt, or "".
func previousDelay(failure *ladder.Failure) string {
	if failure == nil {
		return ""
	}
	rest, found := strings.CutPrefix(failure.Reason, retryDelayPrefix)
	duration, _, _ := strings.Cut(rest, ":")
	if _, err := time.ParseDuration(duration); !found || err != nil {
		return ""
	}
	return duration
}

// A handlerDelayPolicy uses the retry delay that the handler has requested, if there is one.
type handlerDelayPolicy struct{ ladder.RetryPolicy }

func (r handlerDelayPolicy) Next(attempt int, err error) (time.Duration, bool) {
	wait, again := r.RetryPolicy.Next(attempt, err)
	if delayed, ok := err.(*retryDelayError); ok { //nolint:errorlint // it is never wrapped, and the methods of other errors may panic
		wait = delayed.wait
	}
	return wait, again
}
