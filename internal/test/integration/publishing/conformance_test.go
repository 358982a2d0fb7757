package publishing_test

import (
	"fmt"
	"math/rand/v2"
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

// TestConformance checks what every queue type must do on every broker.
func TestConformance(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	brokertest.For(t)
	for _, queueType := range []ladder.QueueType{ladder.Quorum, ladder.Classic} {
		config := ladder.Config{Name: "conformance", Unit: time.Millisecond, Levels: 12, QueueType: queueType}
		t.Run(string(queueType), func(t *testing.T) {
			t.Parallel()
			t.Run("delivers random delays once, on time, to the right queue", func(t *testing.T) { testRandomDelays(t, config) })
			t.Run("parks the unbound while others flow", func(t *testing.T) { testUnbound(t, config) })
			t.Run("tells a destination from its neighbours", func(t *testing.T) { testNeighbours(t, config) })
		})
	}
}

func testRandomDelays(t *testing.T, config ladder.Config) {
	t.Helper()
	const messages = 400
	l, url := fixture.MustLadder(t, config), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	queues := []string{"mail", "billing", "sales.billing"}
	for _, queue := range queues {
		fixture.DeclareBound(t, ch, l, queue, queue+".due")
	}
	got := fixture.Collect(t, ch, l, queues...)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})

	type sent struct {
		queue string
		due   time.Time
	}
	bodies := map[string]sent{}
	var batch []ladder.Message
	for i := range messages {
		queue := queues[rand.N(len(queues))]
		delay := rand.N(3 * time.Second)
		switch i {
		case 0:
			delay = 0
		case 1:
			delay = -time.Hour
		case 2:
			delay = l.Horizon()
		}
		bodies[string(fixture.Body(i))] = sent{queue, time.Now().Add(max(delay, 0))}
		batch = append(batch, ladder.Message{Destination: queue + ".due", Delay: delay, Publishing: amqp.Publishing{Body: fixture.Body(i)}})
	}
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))

	list := got.WaitFor(t, messages)
	fixture.RequireOnTime(t, list)
	require.Len(t, list, messages, "each message arrives once")
	for _, a := range list {
		want, ok := bodies[string(a.Body)]
		require.True(t, ok, "unknown or repeated body %q", a.Body)
		delete(bodies, string(a.Body))
		assert.Equal(t, want.queue, a.From)
		assert.Equal(t, want.queue+".due", a.Destination)
		assert.Equal(t, 1, a.Attempt)
		// The broker counts TTLs in whole milliseconds.
		assert.False(t, a.At.Before(want.due.Truncate(time.Millisecond)), brokertest.LostOrEarly+"came %v early", want.due.Sub(a.At))
		for _, header := range []string{"x-death", "x-first-death-queue", "x-last-death-queue"} {
			assert.NotContains(t, a.Headers, header)
		}
	}
	assert.Zero(t, fixture.MessageCount(t, url, l.ParkingQueue()))
}

func testUnbound(t *testing.T, config ladder.Config) {
	t.Helper()
	// Without an alternate exchange, 32 undeliverable messages block a level queue for everyone.
	const unbound, bound = 40, 40
	l, url := fixture.MustLadder(t, config), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	got := fixture.Collect(t, ch, l, "work")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})

	var batch []ladder.Message
	for i := range unbound {
		batch = append(batch, ladder.Message{Destination: "nobody.home", Delay: 63 * time.Millisecond, Publishing: amqp.Publishing{Body: fixture.Body(i)}})
	}
	for i := range bound {
		batch = append(batch, ladder.Message{Destination: "work", Delay: 127 * time.Millisecond, Publishing: amqp.Publishing{Body: fixture.Body(i)}})
	}
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))

	fixture.RequireOnTime(t, got.WaitFor(t, bound))
	fixture.WaitForCount(t, url, l.ParkingQueue(), unbound)
	parked := fixture.Collect(t, fixture.OpenChannel(t, url), l, l.ParkingQueue()).WaitFor(t, unbound)
	fixture.RequireOnTime(t, parked)
	for _, a := range parked {
		assert.Equal(t, "nobody.home", a.Destination)
	}
}

func testNeighbours(t *testing.T, config ladder.Config) {
	t.Helper()
	const neighbours = 300
	l, url := fixture.MustLadder(t, config), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "own", "billing")
	var others []string
	for i := range neighbours {
		others = append(others, []string{
			fmt.Sprintf("n%d.billing", i), fmt.Sprintf("billing.n%d", i), fmt.Sprintf("billing%d", i), fmt.Sprintf(".billing.n%d", i),
		}[i%4])
	}
	fixture.DeclareBound(t, ch, l, "others", others...)
	got := fixture.Collect(t, ch, l, "own", "others")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})

	batch := []ladder.Message{{Destination: "billing", Delay: 42 * time.Millisecond}, {Destination: "billing"}}
	for _, other := range others[:100] {
		batch = append(batch, ladder.Message{Destination: other, Delay: rand.N(200 * time.Millisecond)})
	}
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))

	for _, a := range got.WaitFor(t, len(batch)) {
		assert.Equal(t, a.Destination == "billing", a.From == "own", "%s arrived at %s", a.Destination, a.From)
	}
	assert.Len(t, got.List(), len(batch))
}
