package operating_test

import (
	"runtime"
	"slices"
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func liveBytes() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// The small messages make the reader ask for many at once.
func TestFaultLargeMessagesAfterSmallOnes(t *testing.T) { // no t.Parallel: it measures the heap
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	var want []string
	s.do(func(ch *amqp.Channel) error {
		for i, size := range slices.Concat(slices.Repeat([]int{1}, 40), slices.Repeat([]int{1 << 20}, 100)) {
			want = append(want, strconv.Itoa(i))
			m := amqp.Publishing{MessageId: want[i], Body: make([]byte, size)}
			require.NoError(t, ch.PublishWithContext(t.Context(), "", s.ladder.ParkingQueue(), false, false, m))
		}
		s.waitForDepth(s.ladder.ParkingQueue(), len(want))
		return nil
	})
	before := liveBytes()
	for _, drop := range []bool{false, true} {
		var seen []string
		var peak int64
		_, err := s.operator.DropParked(fixture.Unhurried(t), "test", func(p ops.Parked) bool {
			seen, peak = append(seen, p.MessageID), max(peak, liveBytes()-before)
			return drop
		})
		require.NoError(t, err)
		assert.Equal(t, want, seen)
		assert.Less(t, peak, int64(48<<20))
	}
}
