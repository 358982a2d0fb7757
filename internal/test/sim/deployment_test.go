package sim_test

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// Each replica handles one message, so most of its prefetched messages meet every stop.
func TestTwoDeploymentsKeepTheOrder(t *testing.T) {
	t.Parallel()
	const replicas, messages = 6, 40
	for _, version := range []string{oldVersion, newVersion} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			s.broker.update(func() { s.broker.version = version })
			s.config.Concurrency = 1
			s.config.Prefetch = 20
			s.config.QueueArguments = amqp.Table{"x-single-active-consumer": true}
			handled := make(chan int, 2*messages)
			var stops []func()
			var deployed atomic.Bool
			addReplica := func() {
				s.config.Connection = s.connect(&client{name: "replica"})
				_, stop := s.run(func(_ context.Context, d *ladder.Delivery) error {
					if !deployed.Load() {
						time.Sleep(10 * time.Second)
					}
					number, err := strconv.Atoi(d.MessageId)
					handled <- number
					return err
				})
				stops = append(stops, stop)
			}
			for range replicas {
				addReplica()
			}
			for i := range messages {
				message := amqp.Publishing{MessageId: strconv.Itoa(i), Body: anyMessage.Body}
				require.NoError(s.t, s.publisher.Publish(s.t.Context(), workQueue, message))
			}
			for i := range 2 * replicas {
				addReplica()
				time.Sleep(time.Second)
				stops[i]()
			}
			deployed.Store(true)
			time.Sleep(time.Minute)

			require.Len(s.t, handled, messages)
			order := make([]int, messages)
			for i := range order {
				order[i] = <-handled
			}
			assert.True(s.t, slices.IsSorted(order), "on %s: %v", version, order)
		})
	}
}
