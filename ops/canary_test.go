package ops_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestCanaryConfigurationsThatCannotBe(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 4})
	require.NoError(t, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://127.0.0.1:1/"}}})
	require.NoError(t, err)
	for says, config := range map[string]ops.CanaryConfig{
		"MaxDelay 1m0s": {MaxDelay: time.Minute}, "MaxDelay 1ms": {MaxDelay: time.Millisecond}, "Tolerance -1s": {Tolerance: -time.Second},
		"Tolerance 10ns": {Tolerance: 10},
	} {
		_, err := o.Canary(t.Context(), config)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, says)
	}
}
