package entry_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/entry"
)

// The names are part of the wire contract.
func TestNames(t *testing.T) {
	t.Parallel()
	for queue, id := range map[string]string{
		"orders": ".orders",
		"#":      "-334359b90efed75da5f0ada1d5e6b256f4a6bd0aee7eb39c0f90182a021ffc8b",
	} {
		n := entry.Of("l.4x1s", queue)
		assert.Equal(t, "l.4x1s.level-entry"+id, n.Queue())
		assert.Equal(t, "ladder-retry-sha256.entry"+id+"~", n.Address())
		assert.EqualValues(t, "l.4x1s.level-isolated"+id, n.Isolated())
		assert.Equal(t, "l.4x1s.level-switching"+id, n.Splitter())
		assert.Equal(t, "l.4x1s.buffer"+id, n.Input())
		assert.Less(t, n.Input(), "l.4x1s.delivery")
	}
}

func FuzzNames(f *testing.F) {
	for _, queue := range []string{"orders", "a.level-entry.b", "a.level-entry-exchange.b", "*", "größe", "a\n", strings.Repeat("q", 64), strings.Repeat("q", 65)} {
		f.Add(queue)
	}
	f.Fuzz(func(t *testing.T, queue string) {
		n := entry.Of("l.4x1s", queue)
		byName, _ := entry.Parse(n.Queue())
		byAddress, _ := entry.ParseAddress(n.Ladder, n.Address())
		assert.Equal(t, n, byName)
		assert.Equal(t, n, byAddress)
		assert.Contains(t, []string{queue, ""}, n.Target())
		assert.LessOrEqual(t, len(n.Queue()), len(n.Ladder)+entry.MaxSuffix)
		assert.False(t, strings.ContainsAny(n.Address(), "*#"))

		if exchange := queue; exchange != "" && !strings.Contains(exchange, "~") {
			n = entry.OfExchange(n.Ladder, exchange)
			byName, _ = entry.Parse(n.Queue())
			addressed, _ := entry.ParseExchangeAddress(n.Address())
			assert.Equal(t, n, byName)
			assert.Equal(t, exchange, addressed)
			assert.NotContains(t, n.Address(), ".")
		}
	})
}
