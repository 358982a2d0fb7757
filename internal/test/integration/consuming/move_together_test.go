package consuming_test

import (
	"context"
	"flag"
	"fmt"
	"strconv"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

var moves = flag.Int("moves", 50, "how many destinations replicas move together")

// With Mnesia, a client that makes the same topic binding as another can get its answer before the
// binding routes. That client must not remove the direct binding too soon.
func TestFaultLongReplicasMoveADestinationTogether(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{2, 8} {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			t.Parallel()
			broker := brokertest.For(t).Broker
			l, url := fixture.Small(t), broker.VHost(t)
			ch := fixture.Declare(t, l, url)
			for queue, arguments := range map[string]amqp.Table{"work": nil, secondQueue: {"x-max-length": int64(1)}} {
				_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
				require.NoError(t, err)
			}
			require.NoError(t, ch.Confirm(false))
			var sum moveCounts
			for i := range *moves {
				counts := moveTogether(t, broker, l, url, ch, fmt.Sprint("moved-", i), replicas)
				assert.Zero(t, counts.lost, brokertest.LostOrEarly+"in move %d", i)
				sum.sent += counts.sent
				sum.lost += counts.lost
				sum.doubled += counts.doubled
			}
			t.Logf("%d moves: %+v", *moves, sum)
		})
	}
}

type moveCounts struct{ sent, lost, doubled int }

// moveTogether starts replicas of a directly bound queue. Proxies hold each of them back at its new
// topic binding, and then let all go at once.
func moveTogether(t *testing.T, broker *brokertest.Broker, l *ladder.Ladder, url string, ch *amqp.Channel, destination string, replicas int) moveCounts {
	t.Helper()
	bindDirectly(t, ch, l, destination, "work", secondQueue)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	var got fixture.Arrivals
	var consumers []*ladder.Consumer
	var proxies []*brokertest.FaultProxy
	var stalls []<-chan struct{}
	defer func() {
		cancel()
		running.Wait()
		for _, proxy := range proxies {
			assert.NoError(t, proxy.Close())
		}
	}()
	for range replicas {
		proxy, through := brokertest.Proxied(t, url)
		proxies = append(proxies, proxy)
		stalls = append(stalls, proxy.StallAt("*."+destination))
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Patient(through), Queue: "work", Destinations: []string{destination}})
		require.NoError(t, err)
		consumers = append(consumers, c)
		running.Go(func() { assert.NoError(t, c.Run(ctx, recordIn(&got))) })
	}
	for _, stalled := range stalls {
		fixture.Receive(t, stalled)
	}
	stop := flood(t, l, ch, destination)
	for _, proxy := range proxies {
		proxy.Pass()
	}
	for _, c := range consumers {
		fixture.Receive(t, c.Ready())
	}
	awaitRoutes(t, broker, l, url, destination, entry.Of(l.String(), "work").Splitter(), secondQueue)
	sent := stop()
	testwait.Poll(testwait.Limit/2, func() bool { return got.Different() == sent })
	return moveCounts{sent: sent, lost: sent - got.Different(), doubled: len(got.List()) - got.Different()}
}

// flood publishes undelayed messages as fast as the broker confirms them. stop returns how many.
func flood(t *testing.T, l *ladder.Ladder, ch *amqp.Channel, destination string) (stop func() int) {
	t.Helper()
	const window = 20
	key := string(l.AppendKey(nil, 0, destination))
	ctx, cancel := context.WithCancel(t.Context())
	var sending sync.WaitGroup
	var confirms []*amqp.DeferredConfirmation
	sending.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			confirm, err := ch.PublishWithDeferredConfirm(l.DeliveryExchange(), key, false, false, amqp.Publishing{MessageId: destination + "/" + strconv.Itoa(n)})
			if !assert.NoError(t, err) {
				return
			}
			confirms = append(confirms, confirm)
			if n >= window {
				confirms[n-window].Wait()
			}
		}
	})
	return func() int {
		cancel()
		sending.Wait()
		for _, confirm := range confirms {
			require.True(t, confirm.Wait())
		}
		return len(confirms)
	}
}
