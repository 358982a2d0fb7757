package deadline_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/deadline"
)

func TestARestartedBudgetHasItsWholeTimeAndEndsWithItsParent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		parent, endParent := context.WithCancel(t.Context())
		defer endParent()
		spent, cancel := deadline.WithBudget(parent, time.Minute)
		defer cancel()
		<-spent.Done()

		restarted, cancel := deadline.Restart(spent)
		defer cancel()
		require.NoError(t, restarted.Err())
		require.Equal(t, time.Minute, deadline.Remaining(restarted))

		endParent()
		require.ErrorIs(t, restarted.Err(), context.Canceled)
	})
}
