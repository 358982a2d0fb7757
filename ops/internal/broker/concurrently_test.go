package broker_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestAPanicOfAConcurrentCallIsItsError(t *testing.T) {
	t.Parallel()
	calls := make([]func() error, 2*broker.MaxConcurrency)
	for i := range calls {
		calls[i] = func() error { return nil }
	}
	calls[broker.MaxConcurrency] = func() error { panic("a bug") }
	assert.ErrorContains(t, new(broker.Client).Concurrently(calls), "panicked")
}
