package ops

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestCanaryPassesFiveLevelsByDefault(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		config        ladder.Config
		timeout, want time.Duration
		hops          int
	}{
		"the default ladder": {ladder.Config{}, time.Hour, 31 * time.Second, 5},
		"a caller in a rush": {ladder.Config{}, 30 * time.Second, 10 * time.Second, 1},
		"a short unit":       {ladder.Config{Unit: 100 * time.Millisecond}, time.Hour, 10 * time.Second, 6},
		"a long unit":        {ladder.Config{Unit: time.Minute, Levels: 10}, time.Hour, time.Minute, 1},
		"few levels":         {ladder.Config{Levels: 4}, time.Hour, 10 * time.Second, 1},
	} {
		l, err := ladder.New(c.config)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
		config, err := CanaryConfig{Random: -1}.withDefaults(ctx, l)
		cancel()
		require.NoError(t, err)
		assert.Equal(t, c.want, config.MaxDelay, name)
		probes := (&Operator{client: broker.Client{Ladder: l}}).planProbes(config)
		assert.Equal(t, c.hops, slices.MaxFunc(probes, func(a, b Probe) int { return a.Hops - b.Hops }).Hops, name)
	}
}
