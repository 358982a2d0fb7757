package operating_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// queueCount is twice the number of calls that an operator makes at a time.
const queueCount = 16

const crowdDestination = "news"

// declareCrowd declares queues, and binds every other one to crowdDestination. It returns all, and
// those with the destination.
func (s *site) declareCrowd() (queues, bound []string) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		for i := range queueCount {
			queue := fmt.Sprint("tenant.", i)
			_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "classic"})
			require.NoError(s, err)
			if queues = append(queues, queue); i%2 == 0 {
				bound = append(bound, queue)
				require.NoError(s, s.ladder.Bind(testwait.Context(s), ch, queue, crowdDestination))
			}
		}
		return nil
	})
	return queues, bound
}

// marked counts the marks of a kind.
func (s *site) marked(kind string) int {
	s.Helper()
	return len(slices.DeleteFunc(s.exchanges(), func(name string) bool { return !strings.Contains(name, ".level-"+kind+".") }))
}

func TestIsolateOverlapsQueuesAndSharesListings(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	queues, bound := s.declareCrowd()
	got := fixture.Collect(t, fixture.ChannelOn(t, s.conn), s.ladder, bound...)
	stop := keepSending(t, fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), crowdDestination)
	var listings atomic.Int64
	operator := s.filtered(func(r *http.Request) bool {
		// No queue can finish without the second listing.
		if strings.Contains(r.URL.Path, ".delivery/bindings") && listings.Add(1) == 2 {
			assert.Eventually(t, func() bool { return s.marked("switching") == queueCount }, testwait.Limit, testwait.Limit/1000)
			// A marked queue asks for a listing after BindingTime. This one is still running then, so the
			// others must share the next.
			time.Sleep(2 * entry.BindingTime)
		}
		return true
	}).operator

	var done []int
	require.NoError(t, isolate(fixture.Unhurried(t), operator, ops.IsolateConfig{Force: true, Progress: func(n, total int) {
		assert.Equal(t, queueCount, total)
		done = append(done, n)
	}}, queues...))
	assert.Len(t, done, queueCount)
	assert.True(t, slices.IsSorted(done))
	assert.Less(t, int(listings.Load()), 1+2*queueCount+len(bound), "what the queues need if they share none")
	assert.Equal(t, queueCount, s.marked("isolated"))
	assert.Zero(t, s.marked("switching"))
	s.nextPassEntry(got, true)

	sent, counts := stop(), map[string]int{}
	s.until("all arrive", func() bool { return len(got.List()) >= sent*len(bound) })
	for _, a := range got.List() {
		counts[a.From]++
	}
	for _, queue := range bound {
		assert.GreaterOrEqual(t, counts[queue], sent, brokertest.LostOrEarly+queue)
		assert.LessOrEqual(t, counts[queue], sent, "doubled")
	}
}

// Each queue that is switching needs a temporary queue as its lock.
func TestIsolateOverlapsLessUnderALimitOnQueues(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	ctx := fixture.Unhurried(t)
	queues, _ := s.declareCrowd()
	existing, err := s.broker.Queues(ctx, s.vhost)
	require.NoError(t, err)
	require.NoError(t, s.broker.LimitQueues(ctx, s.vhost, len(existing)+queueCount+queueCount/2))
	require.NoError(t, isolate(ctx, s.operator, forced, queues...))
	assert.Equal(t, queueCount, s.marked("isolated"))
}

func TestCanceledIsolateFinishesTheQueuesThatItHasBegun(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	queues, _ := s.declareCrowd()
	ctx, cancel := context.WithCancel(fixture.Unhurried(t))
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- isolate(ctx, s.operator, forced, queues[:2]...) }()
	s.until("both have begun", func() bool { return len(done) > 0 || s.marked("switching")+s.marked("isolated") >= 2 })
	cancel()
	require.NoError(t, <-done)
	assert.Equal(t, 2, s.marked("isolated"))
	assert.Zero(t, s.marked("switching"))
}
