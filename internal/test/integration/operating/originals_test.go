package operating_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// An operation reads on one connection, and publishes on another. This file tests that it sends a
// copy only while the broker still reserves the original for it.

// A copier is an operation that republishes messages. Its ladder has oneLevel.
type copier struct {
	// fill stores n messages, and returns the queues of the originals and of their copies.
	fill func(s *site, n int) (from, to string)
	// run calls onMessage for each message that the operation has read, before it sends the copy.
	run func(ctx context.Context, o *ops.Operator, onMessage func()) (ops.Result, error)
}

var copiers = map[string]copier{
	"stop": {
		fill: func(s *site, n int) (from, to string) {
			s.putNumbered(n, func(int) bool { return true })
			return s.ladder.Level(0), s.ladder.StoppedQueue()
		},
		run: func(ctx context.Context, o *ops.Operator, onMessage func()) (ops.Result, error) {
			return o.StopDelayed(ctx, ops.ScanConfig{}, func(ops.Delayed) bool {
				onMessage()
				return true
			})
		},
	},
	"replay of failed messages": {
		fill: func(s *site, n int) (from, to string) {
			s.fail(n)
			return failedQueue, boundQueue
		},
		run: func(ctx context.Context, o *ops.Operator, onMessage func()) (ops.Result, error) {
			return o.ReplayFailed(ctx, failedQueue, func(*ladder.Delivery) bool {
				onMessage()
				return true
			})
		},
	},
	"replay of stopped messages": {
		fill: func(s *site, n int) (from, to string) {
			s.putNumbered(n, func(int) bool { return true })
			s.does(n)(s.operator.StopDelayed(fixture.Unhurried(s), ops.ScanConfig{}, everything))
			return s.ladder.StoppedQueue(), s.ladder.Level(0)
		},
		run: func(ctx context.Context, o *ops.Operator, onMessage func()) (ops.Result, error) {
			return o.ReplayStopped(ctx, ops.ReplayStoppedConfig{}, func(ops.Delayed) bool {
				onMessage()
				return true
			})
		},
	},
}

func TestNoCopyIsSentAfterItsOriginalHasGoneBack(t *testing.T) {
	t.Parallel()
	const messages = 50
	for name, c := range copiers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, oneLevel)
			from, to := c.fill(s, messages)
			operator, proxy := s.through()
			cut := sync.OnceFunc(func() {
				proxy.Cut()
				s.waitForDepth(from, messages)
			})
			_, err := c.run(fixture.Unhurried(t), operator, cut)
			require.ErrorIs(t, err, ladder.ErrNotConnected)
			assert.Zero(t, s.depth(to))
		})
	}
}

// Each burst would otherwise wait in vain for a connection, and the replay would seem to hang.
func TestReplayEndsIfTheBrokerStaysUnreachable(t *testing.T) {
	t.Parallel()
	const (
		firstBatch = 100
		messages   = firstBatch + 50
	)
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	s.fail(messages)
	operator, proxy := s.through()
	ctx := deadline.PerCall(fixture.Unhurried(t), 5*time.Second)
	read := 0
	// The cut comes after a batch, so that the replay needs no other connection to learn the limits.
	result, err := operator.Rate(200).ReplayFailed(ctx, failedQueue, func(*ladder.Delivery) bool {
		read++
		if read == firstBatch+1 {
			proxy.Refuse()
			proxy.Cut()
			require.True(t, testwait.Poll(testwait.Limit, func() bool { return s.depth(failedQueue) > 0 }))
		}
		return true
	})
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	assert.Equal(t, firstBatch, result.Done)
	assert.Empty(t, result.Errors)
}

// The broker gets a whole window of copies, and both connections are cut before any confirm.
func TestCutBeforeTheConfirmsRepeatsOneWindow(t *testing.T) {
	t.Parallel()
	const (
		window   = 200
		messages = 1 + window + 50 // the first message is read alone
	)
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	stop := copiers["stop"]
	from, to := stop.fill(s, messages)
	operator, proxy := s.through()
	read := 0
	stalled := make(chan struct{})
	ended := make(chan error, 1)
	go func() {
		_, err := stop.run(fixture.Unhurried(t), operator, func() {
			read++
			if read == 1+window {
				proxy.Stall(brokertest.Downstream)
				close(stalled)
			}
		})
		ended <- err
	}()
	fixture.Receive(t, stalled)
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return s.depth(to) > window/2 }))
	proxy.Cut()
	proxy.Pass()
	err := fixture.Receive(t, ended)
	require.ErrorIs(t, err, ladder.ErrNotConnected)

	s.waitForDepth(from, messages-1)
	duplicates := s.depth(from) + s.depth(to) - messages
	assert.LessOrEqual(t, duplicates, window)
}

// A machine that has slept can notice the loss of one connection long before that of the other.
func TestNoCopyIsSentIfOnlyThePublisherNoticesACut(t *testing.T) {
	t.Parallel()
	p := newPass(t, ops.ActionMove, 1)
	p.from.putNumbered(2, func(int) bool { return true })
	reading, from := brokertest.Proxied(t, p.from.url)
	connection := fixture.Patient(from)
	connection.Heartbeat = 3 * time.Second
	p.connect(connection)
	var publishing *brokertest.FaultProxy
	p.to.operator, publishing = p.to.through()
	// One copy is held up, until the reader's connection has gone silent.
	stalled := publishing.StallAt("held up")
	p.from.publish(p.from.ladder.Level(0), "1."+boundDestination, dueInHalfAnHour("held up"))
	ended := make(chan error, 1)
	go func() {
		_, err := p.run(fixture.Unhurried(t))
		ended <- err
	}()
	fixture.Receive(t, stalled)
	reading.StallBoth()
	publishing.Cut()
	publishing.Pass()
	require.ErrorIs(t, fixture.Receive(t, ended), ladder.ErrNotConnected)
	for _, d := range p.to.take(p.to.ladder.Level(0)) {
		assert.NotEqual(t, "held up", d.MessageId)
	}
}

// The copy waits for its channel to open. It would wait in the same way for the end of an alarm.
func TestNoCopyIsSentIfItsOriginalGoesBackWhileItWaits(t *testing.T) {
	t.Parallel()
	const confirmSelect = "\x00\x55\x00\x0a"
	p := newPass(t, ops.ActionMove, 1)
	level := p.from.ladder.Level(0)
	p.from.putNumbered(1, func(int) bool { return true })
	reading, from := brokertest.Proxied(t, p.from.url)
	p.connect(fixture.Patient(from))
	var publishing *brokertest.FaultProxy
	p.to.operator, publishing = p.to.through()
	stalled := publishing.StallAt(confirmSelect)
	ended := make(chan error, 1)
	go func() {
		_, err := p.run(fixture.Unhurried(t))
		ended <- err
	}()
	fixture.Receive(t, stalled)
	p.from.waitForDepth(level, 0)
	reading.Cut()
	p.from.waitForDepth(level, 1)
	publishing.Pass()
	require.ErrorIs(t, fixture.Receive(t, ended), ladder.ErrNotConnected)
	assert.Zero(t, p.to.depth(level))
}

// The broker closes the connection of the publisher at its first copy.
func TestCutOfThePublisherAloneIsSurvived(t *testing.T) {
	t.Parallel()
	const messages = 250
	for name, c := range copiers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, oneLevel)
			from, to := c.fill(s, messages)
			operator, proxy := s.through()
			proxy.Traffic()
			spoil := sync.OnceFunc(func() { proxy.SpoilAt(basicPublish) })
			s.does(messages)(c.run(fixture.Unhurried(t), operator, spoil))
			assert.Positive(t, proxy.Traffic().Refusals)
			assert.Zero(t, s.depth(from))
			assert.Equal(t, messages, s.depth(to))
		})
	}
}

const basicPublish = "\x00\x3c\x00\x28"

// While a batch is sent, the reader slows down its connection, on which the next batch is arriving.
func TestCutOfThePublisherIsSurvivedWithLargeMessages(t *testing.T) {
	t.Parallel()
	const messages = 60
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	s.fail(0)
	body := make([]byte, 512<<10)
	s.putThrough("", failedQueue, messages, func(i int) amqp.Publishing {
		return amqp.Publishing{MessageId: strconv.Itoa(i), Body: body, Headers: amqp.Table{ladder.HeaderFailureQueue: boundQueue}}
	})
	operator, proxy := s.through()
	proxy.Traffic()
	proxy.SpoilAt(basicPublish)
	s.does(messages)(operator.ReplayFailed(fixture.Unhurried(t), failedQueue, nil))
	assert.Equal(t, messages, s.depth(boundQueue))
}
