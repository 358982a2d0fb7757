package confirm

import (
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// TestReturnIsTakenByItsMessage has another message of the channel look for its return at the same
// time. If a message missed its return, it would be reported as confirmed, but be lost.
func TestReturnIsTakenByItsMessage(t *testing.T) {
	t.Parallel()
	back, fine := &Message{Exchange: "x"}, &Message{Exchange: "x"}
	back.Publishing.MessageId, fine.Publishing.MessageId = "back", "fine"
	for i := range 200_000 {
		pending := make(chan amqp.Return, 1)
		pending <- amqp.Return{MessageId: "back", Exchange: "x", RoutingKey: "k"}
		r := &returnTracker{pending: pending}
		var looking sync.WaitGroup
		looking.Go(func() { r.take(&attempt{message: fine, routingKey: "k"}) })
		for range i % 2000 { // let the other goroutine start
		}
		found := r.take(&attempt{message: back, routingKey: "k"})
		looking.Wait()
		require.True(t, found)
	}
}
