package snapshot

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// historyOf returns the history of a level with these dead letters, newest first, and none before.
// The ready messages of a busy level vary.
func historyOf(busy bool, dead ...int64) history {
	h := make(history, longWindow/HistoryInterval+1)
	for i := range h {
		if i < len(dead) {
			h[i] = measurement{total: dead[i], deadLetters: dead[i]}
		}
		if busy {
			h[i].total += int64(i % 3)
		}
	}
	return h
}

func TestWhenDeadLettersAreStuck(t *testing.T) {
	t.Parallel()
	const never = CertainCause + 1
	times := func(n int, dead ...int64) []int64 { return slices.Repeat(dead, n) }
	for name, c := range map[string]struct {
		history  history
		from     Cause
		doubtful bool
	}{
		"passing":               {historyOf(true, 1, 1, 1, 0, 2), never, false},
		"a burst":               {historyOf(true, 900), never, true},
		"a queue has filled up": {historyOf(true, 90, 60, 30, 5), PossibleCause, true},
		"always a few":          {historyOf(true, times(9, 3, 1, 4)...), CertainCause, false},
		"equal by chance":       {historyOf(true, times(8, 1)...), CertainCause, true},
		"a few, idle":           {historyOf(false, times(4, 3)...), PossibleCause, false},
		"a few, idle for long":  {historyOf(false, times(7, 3)...), NoCause, true},
		"a few among others":    {historyOf(true, times(3, 3, 3, 4, 3, 3, 3, 3, 3, 3)...), NoCause, false},
		"two more a second":     {historyOf(true, 153, 153, 143, 133, 123, 113, 103), NoCause, true},
		"some at each retry":    {historyOf(true, 140, 170, 160, 190), PossibleCause, false},
		"a flood":               {historyOf(true, 9000, 8000, 6000, 5000, 3000, 2000, 500), PossibleCause, true},
	} {
		for cause := range never {
			assert.Equal(t, cause >= c.from, c.history.isStuck(cause), "%s, cause %d", name, cause)
		}
		assert.Equal(t, c.doubtful, c.history.mayBeStuck(), name)
	}
}

func TestAStandstillStaysAFinding(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for _, most := range []int64{1, 2, 20, 2 * maxStuckGrowth, 50_000} { // more in each step
		dead, found := []int64{40}, false
		for range 50 {
			dead = slices.Insert(dead, 0, dead[0]+random.Int64N(most))
			stuck := historyOf(true, dead...).isStuck(NoCause)
			assert.True(t, stuck || !found, "%v", dead)
			found = stuck
		}
		assert.True(t, found, "%v", dead)
	}
}
