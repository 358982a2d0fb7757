package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/inside"
)

// This file tests consumers of classic queues whose node is down.

const (
	downtime = 5 * time.Minute
	// A consumer notices within downNoticeLimit that its queue does not answer.
	downNoticeLimit = 3 * time.Second
	downReason      = "its node may be down"
)

// classicConfig creates a classic queue, and returns the settings of its consumer.
func (s service) classicConfig(queue string, passive bool) ladder.ConsumerConfig {
	s.broker.update(func() { s.broker.declareQueue(queue, nil) })
	config := ladder.ConsumerConfig{Connection: s.connection, Queue: queue, Passive: passive}
	if !passive {
		config.QueueArguments = amqp.Table{"x-queue-type": "classic"}
	}
	return config
}

// start runs a consumer until the test ends.
func (s service) start(config ladder.ConsumerConfig) *ladder.Consumer {
	c, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(s.t, err)
	accept := func(context.Context, *ladder.Delivery) error { return nil }
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, c.Run(s.t.Context(), accept)) })
	s.t.Cleanup(running.Wait)
	return c
}

func (s service) killNodeOf(queue string) {
	s.broker.update(func() { s.broker.killNodeOf(queue, downtime) })
}

func (s service) recordLog() *logText {
	log := new(logText)
	s.connection.Logger = slog.New(slog.NewTextHandler(log, nil))
	return log
}

// assertWaitsOutTheDowntime checks that the consumers say what is wrong until the node returns.
func (s service) assertWaitsOutTheDowntime(consumers ...*ladder.Consumer) {
	time.Sleep(downNoticeLimit)
	for range 10 {
		for _, c := range consumers {
			assert.ErrorContains(s.t, c.Healthy(), downReason)
		}
		time.Sleep(downtime / 11)
	}
	time.Sleep(downtime/11 + 10*time.Second)
	for _, c := range consumers {
		assert.NoError(s.t, c.Healthy())
	}
}

func TestDownQueueInterruptsNoNeighbour(t *testing.T) {
	t.Parallel()
	for _, version := range []string{oldVersion, newVersion} {
		for _, handlerTime := range []time.Duration{0, downtime} {
			inCluster(t, func(s service, passive bool) {
				t, log := s.t, s.recordLog()
				s.broker.update(func() { s.broker.version = version })
				<-s.consume(workQueue, passive, handlerTime).Ready()
				require.NoError(t, s.publisherOn(s.connection, passive).Publish(t.Context(), workQueue, anyMessage))
				down := s.start(s.classicConfig("classic", passive))
				<-down.Ready()
				s.killNodeOf("classic")
				s.assertWaitsOutTheDowntime(down)
				assert.Equal(t, 2, log.count("ladder: connected"))
			})
		}
	}
}

func TestDownQueuesDelayNoStart(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		t, log := s.t, s.recordLog()
		queues := []string{strings.Repeat("a name that cuts the broker's refusals ", 5)}
		for i := range 100 { // more than may declare at once
			queues = append(queues, fmt.Sprint("classic", i))
		}
		var down []*ladder.Consumer
		for _, queue := range queues {
			config := s.classicConfig(queue, passive)
			s.killNodeOf(queue)
			down = append(down, s.start(config))
		}
		time.Sleep(time.Second)
		began := time.Now()
		<-s.consume(workQueue, passive, 0).Ready()
		assert.Zero(t, time.Since(began))
		s.assertWaitsOutTheDowntime(down...)
		assert.Equal(t, 2, log.count("ladder: connected"))
	})
}

// Under a low RateLimit, a consumer subscribes anew for each message, and declares nothing.
func TestQueueGoesDownBetweenTwoSubscriptions(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passivePublisher bool) {
		t, log := s.t, s.recordLog()
		s.broker.update(func() { s.broker.queues[workQueue].kind = ladder.Classic })
		config := s.classicConfig(workQueue, false)
		config.RateLimit = ladder.Rate{Messages: 1, Per: time.Minute}
		down := s.start(config)
		<-down.Ready()
		require.NoError(t, s.publisherOn(s.connection, passivePublisher).Publish(t.Context(), workQueue, anyMessage))
		time.Sleep(10 * time.Second)
		s.broker.update(func() {
			require.Empty(t, s.broker.queues[workQueue].consumers)
			s.broker.killNodeOf(workQueue, 90*time.Second)
		})
		time.Sleep(time.Minute)
		require.ErrorContains(t, down.Healthy(), downReason)
		time.Sleep(time.Minute)
		require.NoError(t, down.Healthy())
		assert.Equal(t, 2, log.count("ladder: connected"))
	})
}

func TestPausedQueueThatIsDownEndsNoConnection(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		t, log := s.t, s.recordLog()
		s.broker.update(func() {
			s.broker.queues[workQueue].kind = ladder.Classic
			s.pauseQueue(downtime)
		})
		s.killNodeOf(workQueue)
		s.start(s.classicConfig(workQueue, passive))
		time.Sleep(2 * downtime)
		s.consuming(workQueue)
		assert.Equal(t, 2, log.count("ladder: connected"))
	})
}

// A paused consumer asks its queue from time to time, and each such call hangs on a channel.
func TestManyPausedQueuesThatAreDownDelayNoStart(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		for i := range s.connection.URLs {
			s.connection.URLs[i] += "?channel_max=40"
		}
		for i := range 20 {
			queue := fmt.Sprint("classic", i)
			names := entry.Of(s.ladder.String(), queue)
			s.setMark(names.Paused())
			s.setMark(names.PauseHint())
			<-s.start(s.classicConfig(queue, passive)).Ready()
			s.killNodeOf(queue)
		}
		time.Sleep(20 * time.Second)
		began := time.Now()
		<-s.consume(workQueue, passive, 0).Ready()
		assert.Zero(s.t, time.Since(began))
	})
}

// Only a queue that is down excuses a consumer, because the others' messages could be parked.
func TestOnlyItsOwnQueueEndsTheWaitForAConsumersBindings(t *testing.T) {
	t.Parallel()
	for _, ownQueue := range []bool{false, true} {
		inCluster(t, func(s service, _ bool) {
			s.broker.update(func() { s.broker.version = oldVersion })
			config := s.classicConfig("classic", false)
			down := "classic"
			if !ownQueue {
				down = s.ladder.EntryQueue("classic")
				s.broker.update(func() { s.broker.declareQueue(down, nil) })
			}
			s.killNodeOf(down)
			c := s.start(config)
			time.Sleep(10 * time.Second)
			require.ErrorContains(s.t, c.Healthy(), downReason)
			select {
			case <-inside.Of(s.ladder).Subscriber(c).Bound():
				assert.True(s.t, ownQueue)
			default:
				assert.False(s.t, ownQueue)
			}
			time.Sleep(downtime + time.Minute)
		})
	}
}

// To a node that has lost its peers, their classic queues are down.
func TestConsumerOfAnUnreachableQueueLeavesACutNode(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		t := s.t
		s.reachOnly(goodNode)
		require.NoError(t, s.publisherOn(s.connection, passive).Ping(t.Context()))
		s.reachOnly(badNode)
		s.cut(badNode)
		config := s.classicConfig("classic", passive)
		s.killNodeOf("classic")
		c := s.start(config)
		time.Sleep(10 * time.Second)
		s.reachOnly("")
		time.Sleep(5 * time.Second)
		s.broker.update(func() {
			for _, open := range s.broker.connections {
				assert.True(t, open.closed || open.node != badNode)
			}
		})
		<-c.Ready()
	})
}

// A declaration with no-wait does not reset the queue's expiry timer.
func TestQueueThatExpiresDuringTheStartIsDeclaredAgain(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, _ bool) {
		config := s.classicConfig("classic", false)
		config.QueueArguments["x-expires"] = 60_000
		require.NoError(s.t, s.publisherOn(s.connection, false).Ping(s.t.Context()))
		s.broker.update(func() { s.broker.bindDelay = time.Second })
		c := s.start(config)
		time.Sleep(time.Second / 2)
		s.broker.update(func() {
			s.broker.unbindQueue("classic")
			delete(s.broker.queues, "classic")
			s.broker.bindDelay = 0
		})
		time.Sleep(time.Minute)
		assert.NoError(s.t, c.Healthy())
	})
}

func TestFailedQueueThatIsDownDelaysNoStart(t *testing.T) {
	t.Parallel()
	for _, version := range []string{oldVersion, newVersion} {
		inCluster(t, func(s service, passive bool) {
			s.broker.update(func() { s.broker.version = version })
			s.killNodeOf(failedQueue)
			began := time.Now()
			<-s.consume(workQueue, passive, 0).Ready()
			assert.Less(s.t, time.Since(began), time.Second)
		})
	}
}

func TestFailedQueueThatWasDownIsDeclaredAgain(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, _ bool) {
		s.broker.update(func() { s.broker.version = oldVersion })
		s.killNodeOf(failedQueue)
		<-s.consume(workQueue, false, 0).Ready()
		s.broker.update(func() {
			delete(s.broker.queues, failedQueue)
			s.broker.cutConnections()
		})
		time.Sleep(time.Minute)
		s.broker.update(func() { assert.Contains(s.t, s.broker.queues, failedQueue) })
	})
}

// After a reconnect, a program looks for the queues of another library's ladder.
func TestClassicLevelThatIsDownDelaysNoReconnect(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{Format: ladder.FormatCelery, QueueType: ladder.Classic, Levels: 28}, func(s workSite) {
		s.broker.update(func() { s.broker.version = newVersion })
		s.broker.update(func() {
			s.broker.killNodeOf(s.ladder.Level(s.ladder.Config().Levels-1), downtime)
			s.broker.cutConnections()
		})
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
		defer cancel()
		assert.NoError(s.t, s.publisher.Ping(ctx))
	})
}
