package ladderui

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestHowLongThePageWaitsForAReport(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for dial, want := range map[time.Duration]time.Duration{0: 15 * time.Second, time.Second: 15 * time.Second, time.Minute: 90 * time.Second} {
		var h handler
		h.Operator, err = ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://127.0.0.1:1"}, DialTimeout: dial}})
		require.NoError(t, err)
		t.Cleanup(h.Operator.Close)
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			_, err := h.askBroker(t.Context(), func(ctx context.Context) (*ops.Report, error) {
				<-ctx.Done()
				return nil, context.Cause(ctx)
			})
			assert.ErrorContains(t, err, "the broker has not answered in time")
			assert.Equal(t, want, time.Since(began), "DialTimeout %s", dial)
		})
	}
}
