package ladder

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyEqualLaddersShareASetup(t *testing.T) {
	t.Parallel()
	c := new(Connection)
	setupOf := func(config Config) ladderSetup {
		l, err := New(config)
		require.NoError(t, err)
		return c.setupOf(l, false)
	}
	first := setupOf(Config{}).ladder
	for _, equal := range []Config{{}, {Name: DefaultName, QueueType: Quorum}, {Slack: 0.5}} {
		assert.Same(t, first, setupOf(equal).ladder, "%+v", equal)
	}
	for _, other := range []Config{{Name: "other"}, {Levels: 3}, {Unit: time.Millisecond}, {QueueType: Classic}, {Format: FormatCelery}} {
		assert.NotSame(t, first, setupOf(other).ladder, "%+v", other)
	}
	assert.Empty(t, c.setupOf(internals{}.WithoutHolding(first), false).ladder.HoldingQueues())
	assert.True(t, c.setupOf(first, true).passive)
}
