package operating_test

import (
	"slices"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testmemory"
	"github.com/rabbitladder/ladder/ops"
)

// The small messages make the reader ask for many at once.
func TestFaultLargeMessagesAfterSmallOnes(t *testing.T) { // no t.Parallel: it measures memory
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
	before := testmemory.Live()
	for _, drop := range []bool{false, true} {
		var seen []string
		var peak int
		_, err := s.operator.DropParked(fixture.Unhurried(t), "test", func(p ops.Parked) bool {
			seen, peak = append(seen, p.MessageID), max(peak, testmemory.Live()-before)
			return drop
		})
		require.NoError(t, err)
		assert.Equal(t, want, seen)
		assert.Less(t, peak, 48<<20)
	}
}

func TestFaultSlowScanGathersNoMessages(t *testing.T) { // no t.Parallel: it measures memory
	const messages = 120
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.do(func(ch *amqp.Channel) error {
		for i := range messages {
			m := amqp.Publishing{MessageId: strconv.Itoa(i), Body: make([]byte, 1<<20)}
			require.NoError(t, ch.PublishWithContext(t.Context(), "", s.ladder.ParkingQueue(), false, false, m))
		}
		s.waitForDepth(s.ladder.ParkingQueue(), messages)
		return nil
	})
	before := testmemory.Live()
	var peak int
	scan, err := s.operator.ScanParked(fixture.Unhurried(t), func(ops.Parked) bool {
		time.Sleep(20 * time.Millisecond) // as an export into a slow pipe does
		peak = max(peak, testmemory.Live()-before)
		return true
	})
	require.NoError(t, err)
	assert.Equal(t, messages, scan.Read)
	t.Logf("%d MiB", peak>>20)
	assert.Less(t, peak, 24<<20)
}
