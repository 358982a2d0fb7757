package consuming_test

import (
	"context"
	"fmt"
	"sync"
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

// TestMessageThatKillsIsAloneInTheFailedQueue has a message whose handler cuts the consumer's
// connections, as the end of the process would. The queue has a delivery limit.
func TestMessageThatKillsIsAloneInTheFailedQueue(t *testing.T) {
	t.Parallel()
	for name, kills := range map[string]int{"first": 0, "amid others": 7, "last": 19} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const messages = 30
			l, direct := fixture.Small(t), brokertest.VHost(t)
			proxy, through := brokertest.Proxied(t, direct)
			ch := fixture.OpenChannel(t, direct)
			arguments := amqp.Table{
				"x-queue-type": "quorum", "x-delivery-limit": int64(6), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work.failed",
				"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish",
			}
			_, err := ch.QueueDeclare("work", true, false, false, false, arguments)
			require.NoError(t, err)
			ids := make([]string, messages)
			for i := range ids {
				ids[i] = fmt.Sprint("good", i)
			}
			ids[kills] = "bad"
			for _, id := range ids {
				require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{MessageId: id}))
			}
			fixture.WaitForCount(t, direct, "work", messages)
			var mu sync.Mutex
			handled := map[string]bool{}
			fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, through), Queue: "work", QueueArguments: arguments}, func(ctx context.Context, d *ladder.Delivery) error {
				if d.MessageId == "bad" {
					proxy.Cut()
					<-ctx.Done()
				}
				select {
				case <-time.After(20 * time.Millisecond): // a death ends the others amid their work
				case <-ctx.Done():
					return ctx.Err()
				}
				mu.Lock()
				defer mu.Unlock()
				handled[d.MessageId] = true
				return nil
			})
			assert.Equal(t, "bad", fixture.FailedMessages(t, l, direct, "work.failed", 1)[0].MessageId)
			require.Eventually(t, func() bool {
				mu.Lock()
				defer mu.Unlock()
				return len(handled) == messages-1
			}, testwait.Limit, 10*time.Millisecond)
		})
	}
}
