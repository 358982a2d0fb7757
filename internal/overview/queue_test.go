package overview

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops"
)

var noon = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)

func TestWhenABacklogIsGone(t *testing.T) {
	t.Parallel()
	queue := func(ready int64, growth float64) Queue {
		return Queue{ConsumerQueue: ops.ConsumerQueue{Ready: &ready}, Stats: &ops.Backlog{Growth: growth}, now: noon}
	}
	assert.Equal(t, noon.Add(9*time.Minute), queue(2160, -4).DrainedAt())
	paused := queue(2160, -4)
	paused.Paused = true
	for name, q := range map[string]Queue{
		"growing": queue(2160, 1), "standing": queue(2160, 0), "small": queue(3, -1), "endless": queue(1<<50, -0.01), "paused": paused, "unknown": {},
	} {
		assert.Zero(t, q.DrainedAt(), name)
	}
}
