package broker_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestCountTrustsOnlyAZeroThatComesInTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFakeBroker(far)
		s := b.open(t)
		began := time.Now()
		for range 10 {
			_, err := broker.Count(t.Context(), s, "0")
			require.NoError(t, err)
		}
		assert.Equal(t, (1+10)*far, time.Since(began), "the counts share a channel")

		_, err := broker.Count(t.Context(), s, "slow")
		require.ErrorIs(t, err, broker.ErrUncounted)

		b.roundTrip.Store(int64(10 * far))
		_, err = broker.Count(t.Context(), s, "0")
		require.NoError(t, err, "only the network has become slow")
	})
}
