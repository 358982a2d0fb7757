package ladder_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestLongValuesAreCutInErrors(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("é", 1<<20)
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	var errs []error
	for _, config := range []ladder.Config{
		{Name: long},
		{Name: "amq." + long},
		{Name: long + "\n"},
		{Format: ladder.Format(long)},
		{QueueType: ladder.QueueType(long)},
		{Format: ladder.FormatNServiceBusV2, Name: long},
	} {
		_, err := ladder.New(config)
		errs = append(errs, err)
	}
	for _, config := range []ladder.ConsumerConfig{
		{Queue: long}, {Queue: "q", FailedQueue: long}, {Queue: "q", Destinations: []string{long}}, {Queue: "q", QueueArguments: map[string]any{long: 1}},
	} {
		_, err := ladder.NewConsumer(l, config)
		errs = append(errs, err)
	}
	for i, err := range errs {
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		assert.Less(t, len(err.Error()), 500, i)
	}
}

func TestSafeToRetry(t *testing.T) {
	t.Parallel()
	unsent := &ladder.PublishError{Err: ladder.ErrNotConnected}
	unknown := &ladder.PublishError{Err: ladder.ErrOutcomeUnknown, MaybeSent: true}
	batch := func(errs ...error) error {
		b := &ladder.BatchError{}
		for i, err := range errs {
			b.Failed = append(b.Failed, ladder.FailedPublish{Index: i, Err: err})
		}
		return b
	}
	assert.True(t, ladder.SafeToRetry(unsent))
	assert.True(t, ladder.SafeToRetry(fmt.Errorf("wrapped: %w", unsent)))
	assert.False(t, ladder.SafeToRetry(unknown))
	assert.True(t, ladder.SafeToRetry(batch(unsent, unsent)))
	assert.False(t, ladder.SafeToRetry(batch(unsent, unknown)))
	assert.False(t, ladder.SafeToRetry(nil))
	another := errors.New("another")
	assert.False(t, ladder.SafeToRetry(another))

	for _, join := range []func(...error) error{errors.Join, chainErrors} {
		assert.True(t, ladder.SafeToRetry(join(another, unsent, batch(unsent))))
		assert.False(t, ladder.SafeToRetry(join(unsent, another, unknown)))
		assert.False(t, ladder.SafeToRetry(join(batch(unsent), batch(unsent, unknown))))
		assert.False(t, ladder.SafeToRetry(join(unknown, batch(unsent))))
		assert.False(t, ladder.SafeToRetry(join(another, another)))
	}
	assert.False(t, ladder.SafeToRetry(fmt.Errorf("%w, and then %w", unsent, unknown)))

	assert.True(t, ladder.SafeToRetry(opaqueError{unsent}))
	assert.False(t, ladder.SafeToRetry(opaqueError{unknown}))
}

// An opaqueError shows its cause only to errors.As.
type opaqueError struct{ cause error }

func (o opaqueError) Error() string      { return o.cause.Error() }
func (o opaqueError) As(target any) bool { return errors.As(o.cause, target) }

// A chainError joins errors as libraries did before errors.Join: only Is and As reach each error.
type chainError []error

func chainErrors(errs ...error) error { return chainError(errs) }

func (c chainError) Error() string        { return c[0].Error() }
func (c chainError) Is(target error) bool { return errors.Is(c[0], target) }
func (c chainError) As(target any) bool   { return errors.As(c[0], target) }

func (c chainError) Unwrap() error {
	if len(c) == 1 {
		return nil
	}
	return c[1:]
}
