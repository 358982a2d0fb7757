package operating_test

import (
	"context"
	"errors"
	"sort"
	"strconv"
	"strings"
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
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
	"github.com/rabbitladder/ladder/ops"
)

// These tests check that operators replay and move whatever consumers and publishers can store.

func TestReplayOfUnusualMessages(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	many := amqp.Table{}
	for i := range 8180 {
		many[strconv.Itoa(i)] = true
	}
	sent := map[string]amqp.Publishing{
		"many":       {Headers: many},
		"properties": {Priority: 9, Expiration: "3600000", Type: "amqp-1.0", Headers: amqp.Table{"d": amqp.Decimal{Scale: 1, Value: 5}, "": nil}},
	}
	for spare := 120; spare < 1300; spare += 40 {
		sent[strconv.Itoa(spare)] = amqp.Publishing{Headers: amqp.Table{"large": strings.Repeat("x", s.conn.Config.FrameSize-spare)}}
	}
	var seen sync.Map
	replayed := make(chan *ladder.Delivery, len(sent))
	fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(s.url), Queue: boundQueue, Retry: ladder.NoRetry{}},
		func(_ context.Context, d *ladder.Delivery) error {
			if _, again := seen.LoadOrStore(d.MessageId, true); !again {
				return errors.New("it failed")
			}
			replayed <- d
			return nil
		})
	s.do(func(ch *amqp.Channel) error { return ch.QueueBind(boundQueue, "", "amq.fanout", false, nil) })
	key := strings.Repeat("#", 255)
	for id, msg := range sent {
		msg.MessageId = id
		s.publish("amq.fanout", key, msg)
	}
	s.waitForDepth(failedQueue, len(sent))
	_, err := s.operator.ListFailed(testwait.Context(t), boundQueue, len(sent)) // the queue then adds a header
	require.NoError(t, err)
	result, err := s.operator.ReplayFailed(testwait.Context(t), boundQueue, nil)
	require.NoError(t, err)
	require.Empty(t, result.Errors)
	require.Equal(t, len(sent), result.Done)
	for range sent {
		d := fixture.Receive(t, replayed)
		headers := d.Publishing().Headers
		delete(headers, "ladder.copies") // Publishing adds it
		assert.True(t, assert.ObjectsAreEqual(sent[d.MessageId].Headers, headers), d.MessageId)
		assert.Contains(t, []string{key, boundQueue}, d.Destination)
	}
}

func TestOnlyTheBrokerLimitsReplayedBodies(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	s.failIn("jobs", nil, 0)
	size := 16 << 20 // the default limit of publishers, and of RabbitMQ 4
	if version.Before(s.broker.Version(), 4, 0, 0) {
		size++
	}
	msg := failedIn("jobs", 0)
	msg.Body = make([]byte, size)
	s.publish("", "jobs.failed", msg)
	result, err := s.operator.ReplayFailed(testwait.Context(t), "jobs", nil)
	require.NoError(t, err)
	require.Equal(t, ops.Result{Done: 1}, result)
}

func TestReplayOfQueuesWithTheLongestNames(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	for _, start := range []string{strings.Repeat("q", 254), strings.Repeat("ü", 124) + " /%#*."} {
		queue, failed := start+"1", start+"2"
		s.durableQueue(queue, nil)
		s.durableQueue(failed, nil)
		for _, o := range []*ops.Operator{s.operator, s.newOperator(withoutAPI)} {
			s.publish("", failed, failedIn(queue, 0))
			result, err := o.ReplayFailed(testwait.Context(t), failed, nil)
			require.NoError(t, err)
			require.Equal(t, 1, result.Done, result.Errors)
		}
		s.waitForDepth(queue, 2)
	}
}

func TestMoveOfTheLargestHeadersToATallerLadder(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1, Unit: time.Hour, QueueType: ladder.Classic})
	to := s.beside(ladder.Config{Levels: 8, Unit: time.Hour, QueueType: ladder.Classic})
	to.declare()
	p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url)})
	stored := 0
	refused := sort.Search(s.conn.Config.FrameSize, func(size int) bool {
		msg := amqp.Publishing{Headers: amqp.Table{"large": strings.Repeat("x", size)}}
		if p.Publish(testwait.Context(t), "late", msg) != nil {
			return true
		}
		require.NoError(t, p.PublishDelayed(testwait.Context(t), boundDestination, time.Hour, msg))
		stored++
		return false
	})
	require.Positive(t, refused)
	requireAll := func(result ops.Result, err error) {
		t.Helper()
		require.NoError(t, err)
		require.Equal(t, stored, result.Done, result.Errors)
	}
	requireAll(s.newOperator(withoutAPI).Move(testwait.Context(t), to.operator, nil))
	requireAll(s.operator.MoveParked(testwait.Context(t), to.operator, nil))
	requireAll(to.operator.ReplayParked(testwait.Context(t), func(ops.Parked) string { return boundDestination }, nil))
	assert.Len(t, s.take(boundQueue), stored)
}

func TestReplayLetsAHandlersLaterCopiesThrough(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	rabbit := fixture.ConnectionTo(s.url)
	publisher := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: rabbit})
	handled := make(chan *ladder.Delivery, 10)
	once := middleware.Deduplicate(new(laddertest.Claimer), rabbit.Logger)
	fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: rabbit, Queue: "office", Destinations: []string{"invoice", "ship"}},
		once(func(_ context.Context, d *ladder.Delivery) error {
			handled <- d
			return nil
		}))
	fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: rabbit, Queue: "orders", Destinations: []string{"paid"}},
		func(ctx context.Context, d *ladder.Delivery) error {
			var batch []ladder.Message
			for i, destination := range []string{"invoice", "invoice", "ship"} {
				msg := d.Publishing()
				msg.Body = []byte(strconv.Itoa(i))
				batch = append(batch, ladder.Message{Destination: destination, Delay: 10 * time.Millisecond, Publishing: msg})
			}
			return publisher.PublishBatch(ctx, batch)
		})
	require.NoError(t, publisher.Publish(testwait.Context(t), "paid", amqp.Publishing{}))
	require.Equal(t, "0", string(fixture.Receive(t, handled).Body))
	s.waitForDepth("office.failed", 2)

	result, err := s.operator.ReplayFailed(testwait.Context(t), "office", nil)
	require.NoError(t, err)
	require.Equal(t, 2, result.Done)
	replayed := []string{string(fixture.Receive(t, handled).Body), string(fixture.Receive(t, handled).Body)}
	assert.ElementsMatch(t, []string{"1", "2"}, replayed)
}
