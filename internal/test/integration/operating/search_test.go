package operating_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

const soughtID = "order-1"

// search returns the answer for soughtID, and the queues that the search has tried to read.
func (s *site) search() (answer *overview.Answer, read []string) {
	s.Helper()
	var mu sync.Mutex
	answer, err := overview.Search{
		Operator:    s.operator,
		Text:        soughtID,
		Timeout:     20 * time.Second,
		ReadJournal: func(context.Context) (*ops.Journal, error) { return nil, nil }, //nolint:nilnil // there is none
		LockQueue: func(_ context.Context, queue string) (func(), error) {
			mu.Lock()
			defer mu.Unlock()
			read = append(read, queue)
			return func() {}, nil
		},
	}.Run(testwait.Context(s))
	require.NoError(s, err)
	return answer, read
}

// withEmptyFailedQueue declares a failed quorum queue, and waits until a search skips it.
func (s *site) withEmptyFailedQueue() (name string) {
	s.Helper()
	name = ladder.FailedQueue(boundQueue)
	queueLike(name, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(1<<31 - 1)})(s)
	s.until("the empty queue is skipped", func() bool {
		answer, read := s.search()
		return answer.Complete && !slices.Contains(read, name)
	})
	return name
}

func TestASearchSkipsOnlyAnEmptyQuorumQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow(classic))
	failed := s.withEmptyFailedQueue()
	_, read := s.search()
	assert.Contains(t, read, s.ladder.ParkingQueue(), "a classic queue hides its readers")

	// The statistics take some seconds to show this message.
	s.publish("", failed, amqp.Publishing{MessageId: soughtID})
	held := s.next(fixture.ChannelOn(t, s.conn), failed)
	answer, _ := s.search()
	assert.False(t, answer.Complete, "another reader has the message")
	require.NoError(t, held.Nack(false, true))
	s.until("it is found", func() bool {
		answer, _ := s.search()
		return answer.Found
	})
}

// AMQP shows such a queue without messages, and RabbitMQ 4.0 still names its leader.
func TestFaultASearchDoesNotSkipAStoppedQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.Controlled(t), fixture.Slow())
	failed := s.withEmptyFailedQueue()
	s.publish("", failed, amqp.Publishing{MessageId: soughtID})
	s.withMember(failed, "ok = ra:stop_server(quorum_queues, Member)")
	defer s.tellMember(failed, "restart")
	answer, _ := s.search()
	assert.False(t, answer.Complete, "%+v", answer)
}
