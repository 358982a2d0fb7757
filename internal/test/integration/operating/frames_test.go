package operating_test

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// smallFrames makes a broker offer the smallest frame_max that it supports.
func smallFrames(t *testing.T, broker *brokertest.Broker) int {
	t.Helper()
	size := 4096
	if strings.HasPrefix(broker.Version(), "4.") {
		size = 8192
	}
	set := func(size int) string {
		return fmt.Sprintf("application:set_env(rabbit, frame_max, %d).", size)
	}
	fixture.Change(t, broker, set(size), set(128<<10))
	return size
}

// TestFaultSmallFrames uses the default ladder on a broker with the smallest frames.
func TestFaultSmallFrames(t *testing.T) {
	broker := brokertest.Controlled(t)
	smallFrames(t, broker)
	l, url := fixture.MustLadder(t, ladder.Config{}), broker.VHost(t)
	attempts := make(chan *ladder.Delivery, 10)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Retry: ladder.FixedSteps{3 * time.Second}},
		func(_ context.Context, d *ladder.Delivery) error {
			attempts <- d
			return errors.New(strings.Repeat("long", 256))
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	for _, delay := range []time.Duration{0, 3 * time.Second, time.Hour, 24 * time.Hour} {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", delay, amqp.Publishing{}))
	}
	for range 4 {
		fixture.Receive(t, attempts)
	}
	for _, d := range fixture.FailedMessages(t, l, url, "work.failed", 2) {
		assert.Equal(t, 2, d.Attempt)
		assert.Contains(t, d.Failure.Reason, "long")
	}
}

// TestFaultUnreadableInSmallFrames checks that a stand-in with the longest properties leaves room
// for the reason.
func TestFaultUnreadableInSmallFrames(t *testing.T) {
	broker := brokertest.Controlled(t)
	frame := smallFrames(t, broker)
	s := newSite(t, broker, ladder.Config{Levels: 2})
	long, headers := strings.Repeat("x", 255), amqp.Table{}
	for i := range (frame - 1700) / 100 {
		headers[fmt.Sprintf("%094d", i)] = int32(i)
	}
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(long, true, false, false, false, amqp.Table{"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": boundQueue})
		return err
	})
	s.publish("", long, amqp.Publishing{Headers: headers, ContentType: long, CorrelationId: long, ReplyTo: long, MessageId: long, Type: long, AppId: long})
	fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(s.url), Queue: boundQueue}, func(context.Context, *ladder.Delivery) error { return nil })
	d := fixture.FailedMessages(t, s.ladder, s.url, ladder.FailedQueue(boundQueue), 1)[0]
	require.NotNil(t, d.Failure)
	assert.Contains(t, d.Failure.Reason, "unreadable headers")
	assert.Equal(t, long, d.AppId)
}

// TestFaultLongLargestHeadersInSmallFrames publishes the largest headers that the publisher
// accepts. amqp091-go must be able to read them after all hops, and little more.
func TestFaultLongLargestHeadersInSmallFrames(t *testing.T) {
	broker := brokertest.Controlled(t)
	frame := smallFrames(t, broker)
	for queueType, reserved := range map[ladder.QueueType]int{ladder.Classic: 300, ladder.Quorum: 900} {
		t.Run(string(queueType), func(t *testing.T) {
			s := newSite(t, broker, ladder.Config{Name: "framed", Unit: time.Millisecond, Levels: 13, QueueType: queueType})
			largestHeaders(t, s.isolatingNew(), frame, reserved)
		})
	}
}

func largestHeaders(t *testing.T, s *site, frame, reserved int) {
	t.Helper()
	l, url, ch := s.ladder, s.url, fixture.ChannelOn(t, s.conn)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: hashedQueue, Destinations: []string{"work"}}))
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	publish := func(destination string, size int) error {
		return p.PublishDelayed(testwait.Context(t), destination, 0, amqp.Publishing{Headers: amqp.Table{"large": strings.Repeat("x", size)}})
	}
	refused := sort.Search(frame, func(size int) bool {
		err := publish("none", size)
		if err != nil {
			require.ErrorIs(t, err, ladder.ErrInvalidMessage)
		}
		return err != nil
	})
	assert.Greater(t, refused, frame-reserved, "without a delay, only an entry queue adds headers")
	got := fixture.Collect(t, ch, l, hashedQueue)
	require.NoError(t, publish("work", refused-1))
	got.WaitFor(t, 1)

	// The number of hops depends on when the message is written, so try some sizes.
	sent := 0
	for size := frame / 4; size < frame; size += 50 {
		err := p.PublishDelayed(testwait.Context(t), "work", 4*time.Second, amqp.Publishing{Headers: amqp.Table{"large": strings.Repeat("x", size)}})
		if err == nil {
			sent++
		} else {
			require.ErrorIs(t, err, ladder.ErrInvalidMessage)
		}
	}
	require.Positive(t, sent)
	got.WaitFor(t, 1+sent)
}
