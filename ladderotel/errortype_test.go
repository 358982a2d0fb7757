package ladderotel

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

// PublishErrorType is for the tests of package ladderotel_test.
var PublishErrorType = publishErrorType

// Alerts and dashboards depend on these values.
func TestPublishErrorType(t *testing.T) {
	t.Parallel()
	both := func(first, second error) error { return fmt.Errorf("%w: %w", first, second) }
	for _, tt := range []struct {
		err  error
		want string
	}{
		{ladder.ErrOutcomeUnknown, "unknown"},
		{ladder.ErrInvalidMessage, "invalid"},
		{ladder.ErrMessageTooLarge, "invalid"},
		{ladder.ErrInvalidDestination, "invalid"},
		{&ladder.DelayTooLongError{}, "invalid"},
		{ladder.ErrTopologyMissing, "missing"},
		{ladder.ErrAccessRefused, "refused"},
		{ladder.ErrUnroutable, "unroutable"},
		{ladder.ErrNacked, "nacked"},
		{ladder.ErrBlocked, "blocked"},
		{ladder.ErrNotConnected, "not_connected"},
		{ladder.ErrClosed, "closed"},
		{context.Canceled, "timeout"},
		{context.DeadlineExceeded, "timeout"},
		{errors.New("something else"), "other"},
		{both(ladder.ErrNacked, ladder.ErrOutcomeUnknown), "unknown"},
		{both(ladder.ErrNotConnected, ladder.ErrAccessRefused), "refused"},
		{both(ladder.ErrBlocked, context.DeadlineExceeded), "blocked"},
	} {
		assert.Equal(t, tt.want, publishErrorType(&ladder.PublishError{Err: tt.err}), tt.err)
	}
}

func TestHandlerErrorType(t *testing.T) {
	t.Parallel()
	down := errors.New("down")
	for _, tt := range []struct {
		err  error
		want string
	}{
		{nil, ""},
		{ladder.RetryAfter(time.Second), ""},
		{down, "error"},
		{context.DeadlineExceeded, "timeout"},
		{&ladder.PanicError{Value: down}, "panic"},
		{fmt.Errorf("send: %w", ladder.Unavailable(down)), "unavailable"},
		{ladder.UnavailableFor(context.DeadlineExceeded, time.Second), "unavailable"},
		{ladder.Unavailable(ladder.RetryAfter(time.Second)), "unavailable"},
		{ladder.Permanent(ladder.Unavailable(down)), "error"},
		{ladder.Permanent(ladder.ErrTooOld), "too_old"},
	} {
		assert.Equal(t, tt.want, handlerErrorType(tt.err), tt.err)
	}
}
