package snapshot

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
)

func TestBacklogsOfAnEntryWithoutAVisibleCause(t *testing.T) {
	t.Parallel()
	times := func(n int, lengths ...int64) []int64 { return slices.Repeat(lengths, n) }
	for name, c := range map[string]struct {
		lengths []int64 // newest first, five seconds apart
		seconds int
		stuck   bool
	}{
		"busy":                {times(30, 3, 1, 4), 5, false},
		"very busy":           {times(30, 300, 100, 400), 20, false},
		"equal by chance":     {append(times(15, 1), 0, 1), 70, false},
		"catching up":         {[]int64{100, 200, 300, 300}, 5, false},
		"one that stays":      {times(41, 1), 200, true},
		"a full worker":       {append(times(12, 50), 9, 0), 60, true},
		"a few at each retry": {slices.Concat(times(1, 40), times(36, 70), times(36, 100)), 360, true},
	} {
		var history []management.Sample
		for i, n := range c.lengths {
			history = append(history, management.Sample{At: int64(-5000 * i), Messages: n})
		}
		s, names := New(), entry.Of("ladder.3x1s", "orders")
		s.Entries.Queues[names], s.Entries.BacklogAge[names] = management.Queue{DeadLettering: &c.lengths[0]}, stallDuration(history)
		assert.Equal(t, c.seconds, int(s.Entries.BacklogAge[names].Seconds()), name)
		assert.Equal(t, c.stuck, s.IsEntryStuck(names), name)
	}
}
