package publishing_test

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestFaultLongDelaysOfAYear moves a broker's clock to just before each hop of five messages, and
// watches that hop. Nothing else is published, so only its own timer can wake a level.
func TestFaultLongDelaysOfAYear(t *testing.T) {
	t.Parallel()
	const (
		day = 24 * time.Hour
		// The broker can take two seconds to notice a jump. In the rest, an early hop shows.
		margin = 3 * time.Second
	)
	broker, clock := brokertest.PrivateWithClock(t)
	fixture.LogQueuesOnFailure(t, broker)
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	url := broker.AMQPURL()
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")

	delays := []time.Duration{day, 30 * day, 50 * day, 200 * day, 388 * day}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	var batch []ladder.Message
	for _, delay := range delays {
		batch = append(batch, ladder.Message{Destination: "work", Delay: delay, Publishing: amqp.Publishing{Body: []byte(delay.String())}})
	}
	start := clock.Now()
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
	fixture.ClosePublisher(t, p)

	// No hop is due during a fault, because an outage would make its message late.
	faults := map[time.Duration]func(context.Context) error{40 * day: broker.Stop, 250 * day: broker.Kill}
	moments := slices.Collect(maps.Keys(faults))
	for _, delay := range delays {
		for _, s := range stays(l, delay) {
			moments = append(moments, s.until)
		}
	}
	slices.Sort(moments)
	for _, moment := range slices.Compact(moments) {
		due, days := start.Add(moment), moment.Hours()/24
		require.NoError(t, clock.AdvanceTo(testwait.Context(t), due.Add(-margin)))
		if end := faults[moment]; end != nil {
			require.NoError(t, end(testwait.Context(t)))
			require.NoError(t, broker.Start(t.Context()))
			ch = fixture.OpenChannel(t, url)
		}
		want, got := lengthsAt(l, delays, moment), map[string]int{}
		testwait.Poll(testwait.Limit, func() bool {
			for queue := range want {
				got[queue] = fixture.MessagesIn(t, ch, queue) // this writes nothing to the queue's log
			}
			return maps.Equal(want, got)
		})
		late := clock.Now().Sub(due)
		require.Equal(t, want, got, brokertest.LostOrEarly+"the queues on day %.3f", days)
		if faults[moment] == nil {
			require.GreaterOrEqual(t, late, time.Duration(0), brokertest.LostOrEarly+"the hop on day %.3f", days)
			t.Logf("day %.3f: the hop was seen after %.1f s", days, late.Seconds())
		}
	}
	for _, delay := range delays {
		message, _, err := ch.Get("work", true)
		require.NoError(t, err)
		require.Equal(t, delay.String(), string(message.Body), brokertest.LostOrEarly)
		// A busy test can look too late to see an early hop, but the broker has noted its second.
		deaths, _ := message.Headers["x-death"].([]any)
		require.Len(t, deaths, len(stays(l, delay))+1, "one for each level, and one for the entry queue")
		last, _ := deaths[0].(amqp.Table)
		arrived, _ := last["time"].(time.Time)
		assert.GreaterOrEqual(t, arrived.Unix(), start.Add(delay).Unix(), brokertest.LostOrEarly+"the delay of %s", delay)
	}
}

// A stay is the wait of a message in one level. Its end counts from the publish.
type stay struct {
	queue string
	until time.Duration
}

// stays returns the way of a message through a ladder whose unit is a second, without the encoder.
func stays(l *ladder.Ladder, delay time.Duration) (all []stay) {
	var until time.Duration
	for level := l.Config().Levels - 1; level >= 0; level-- {
		if wait := time.Second << level; until+wait <= delay {
			until += wait
			all = append(all, stay{l.Level(level), until})
		}
	}
	return all
}

// lengthsAt returns the number of messages in each queue that has any, some time after the publish.
func lengthsAt(l *ladder.Ladder, delays []time.Duration, moment time.Duration) map[string]int {
	lengths := map[string]int{}
	for _, delay := range delays {
		queue, all := "work", stays(l, delay)
		if i := slices.IndexFunc(all, func(s stay) bool { return s.until > moment }); i >= 0 {
			queue = all[i].queue
		}
		lengths[queue]++
	}
	return lengths
}
