package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests programs whose node has lost its peers, and leaves their writes unanswered.

const badNode, goodNode = "a.invalid", "b.invalid"

// A consumer is idle after 10 s, polls within 16 s, and waits 20 s for the answer. A passive one
// then waits 2 s for its publishing connection.
const leaveLimit = 50 * time.Second

// A service is a program that knows three nodes. At first, it reaches only badNode.
type service struct {
	*simulation
	client     *client
	connection *ladder.Connection
}

func (s *simulation) newService() service {
	from := &client{name: "service", onlyNode: badNode}
	c := s.connect(from)
	c.URLs = []string{"amqp://" + badNode, "amqp://" + goodNode, "amqp://c.invalid"}
	c.WriteTimeout = time.Hour // a busy fake stops reading, and its socket has no buffer
	return service{s, from, c}
}

// inCluster runs a test with Passive and without. The work queue is a quorum queue.
func inCluster(t *testing.T, test func(s service, passive bool)) {
	t.Helper()
	for _, passive := range []bool{false, true} {
		t.Run(fmt.Sprint("passive=", passive), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				sc := scenario{version: newVersion, ladderType: ladder.Quorum, queueType: ladder.Quorum, concurrency: 1}
				sc.messages = []plannedMessage{{name: "any"}}
				s := newSimulation(t, &sc, new(history))
				t.Cleanup(func() { time.Sleep(stallLimit) })
				s.checker.publishing(plannedMessage{name: "any"})
				stop := s.startConsumer(newProcess("declaring consumer"), false)
				stop()
				test(s.newService(), passive)
			})
		})
	}
}

func (s service) reachOnly(node string) { s.broker.update(func() { s.client.onlyNode = node }) }

func (s service) cut(node string) { s.broker.update(func() { s.broker.cutNode = node }) }

// consume starts a consumer whose handler takes the given time.
func (s service) consume(queue string, passive bool, handlerTime time.Duration) *ladder.Consumer {
	c, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: s.connection, Queue: queue, Passive: passive, HandlerTimeout: time.Hour})
	require.NoError(s.t, err)
	var running sync.WaitGroup
	running.Go(func() {
		assert.NoError(s.t, c.Run(s.t.Context(), func(ctx context.Context, _ *ladder.Delivery) error {
			time.Sleep(handlerTime)
			assert.NoError(s.t, ctx.Err(), "the handler's context")
			return nil
		}))
	})
	s.t.Cleanup(running.Wait)
	return c
}

// consuming returns the connection of a queue's only consumer.
func (s service) consuming(queue string) (c *connection) {
	s.t.Helper()
	s.broker.update(func() {
		require.Len(s.t, s.broker.queues[queue].consumers, 1)
		c = s.broker.queues[queue].consumers[0].connection
	})
	return c
}

func TestConsumerLeavesACutNode(t *testing.T) {
	t.Parallel()
	for _, publishingNode := range []string{badNode, goodNode} {
		for phase := range 16 {
			inCluster(t, func(s service, passive bool) {
				t := s.t
				s.reachOnly(publishingNode)
				p := s.publisherOn(s.connection, passive)
				require.NoError(t, p.Ping(t.Context()))
				s.reachOnly(badNode)
				<-s.consume(workQueue, passive, 0).Ready()
				s.reachOnly("")
				time.Sleep(time.Minute + time.Duration(phase)*time.Second)
				require.NoError(t, p.Publish(t.Context(), workQueue, anyMessage))
				s.cut(badNode)
				time.Sleep(leaveLimit)
				assert.NotEqual(t, badNode, s.consuming(workQueue).node)
			})
		}
	}
}

func TestConsumerStaysIfOnlyItsPublishingNodeIsCut(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		t := s.t
		require.NoError(t, s.publisherOn(s.connection, passive).Ping(t.Context()))
		s.reachOnly(goodNode)
		<-s.consume(workQueue, passive, 0).Ready()
		before := s.consuming(workQueue)
		s.cut(badNode)
		time.Sleep(10 * time.Minute)
		assert.Same(t, before, s.consuming(workQueue))
	})
}

func TestConsumerDialsItsLoadBalancerAgain(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		t := s.t
		s.connection.URLs = s.connection.URLs[:1]
		<-s.consume(workQueue, passive, 0).Ready()
		before := s.consuming(workQueue)
		s.broker.update(func() { before.node = "behind the balancer" })
		s.cut(before.node)
		time.Sleep(38 * time.Second)
		assert.NotSame(t, before, s.consuming(workQueue))
	})
}

func TestClassicQueueKeepsItsConnectionWithoutAMajority(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, _ bool) {
		t := s.t
		s.broker.update(func() { s.broker.declareQueue("classic", nil) })
		<-s.consume("classic", true, 0).Ready()
		<-s.consume(workQueue, true, 0).Ready()
		before := s.consuming("classic")
		s.reachOnly("")
		s.cut(badNode)
		time.Sleep(10 * time.Minute)
		assert.Same(t, before, s.consuming("classic"))
	})
}

func TestPassiveConsumerLeavesAfterItsHandlerHasFinished(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passivePublisher bool) {
		t := s.t
		<-s.consume(workQueue, true, 5*time.Minute).Ready()
		require.NoError(t, s.publisherOn(s.connection, passivePublisher).Publish(t.Context(), workQueue, anyMessage))
		s.reachOnly("")
		s.cut(badNode)
		time.Sleep(5 * time.Minute)
		assert.Equal(t, badNode, s.consuming(workQueue).node)
		time.Sleep(38 * time.Second)
		assert.NotEqual(t, badNode, s.consuming(workQueue).node)
	})
}

func TestProgramLeavesACutNodeAndTriesItLast(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(s service, passive bool){
		"new publisher": func(s service, passive bool) {
			s.cut(badNode)
			require.NoError(s.t, s.publisherOn(s.connection, passive).PublishDelayed(s.t.Context(), workQueue, time.Minute, anyMessage))
		},
		"publisher with unbound routes": func(s service, passive bool) {
			p := s.publisherOn(s.connection, passive)
			require.NoError(s.t, p.Ping(s.t.Context()))
			s.cut(badNode)
			require.NoError(s.t, p.PublishDelayed(s.t.Context(), workQueue, time.Minute, anyMessage))
		},
		"new consumer": func(s service, passive bool) {
			s.cut(badNode)
			<-s.consume(workQueue, passive, 0).Ready()
		},
		"consumer that reconnects": func(s service, passive bool) {
			c := s.consume(workQueue, passive, 0)
			<-c.Ready()
			s.cut(badNode)
			s.broker.update(s.broker.cutConnections)
			for time.Sleep(time.Second); c.Healthy() != nil; {
				time.Sleep(roundTrip)
			}
		},
	} {
		inCluster(t, func(s service, passive bool) {
			t := s.t
			time.AfterFunc(2*time.Second, func() { s.reachOnly("") })
			began := time.Now()
			start(s, passive)
			limit := 15 * time.Second
			if passive {
				limit += 2 * time.Second // on the next node, a consumer waits for its publishing connection
			}
			assert.Less(t, time.Since(began), limit, name)

			reconnectsThere := func() (there bool) {
				s.broker.update(s.broker.cutConnections)
				time.Sleep(10 * time.Second)
				s.broker.update(func() {
					there = slices.ContainsFunc(s.broker.connections, func(c *connection) bool { return c.node == badNode })
				})
				return there
			}
			for range 25 {
				require.False(t, reconnectsThere(), name)
			}
			s.cut("")
			for !reconnectsThere() {
				require.Less(t, time.Since(began), time.Hour, "%s never returns to the node", name)
			}
		})
	}
}

func TestProgramStartsIfAllNodesAreSlow(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, othersAreDown bool) {
		t := s.t
		if !othersAreDown {
			s.reachOnly("")
		}
		s.broker.update(func() { s.broker.bindDelay = 25 * time.Second })
		ctx, cancel := context.WithTimeout(t.Context(), 70*time.Second)
		defer cancel()
		assert.NoError(t, s.publisherOn(s.connection, false).Ping(ctx))
	})
}

// The answers to a consumer's calls arrive only after the message that is on its way.
func TestSlowDeliveryIsNotTakenForACutNode(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		t := s.t
		s.client.readRate = 1000
		<-s.consume(workQueue, passive, 0).Ready()
		before, p := s.consuming(workQueue), s.publisherOn(s.connect(&client{name: "publisher"}), true)
		large := plannedMessage{name: strings.Repeat("x", 25*s.client.readRate)}
		s.messages = append(s.messages, large)
		s.checker.publishing(large)
		for range 16 {
			require.NoError(t, p.Publish(t.Context(), workQueue, amqp.Publishing{Body: []byte(large.name)}))
			time.Sleep(time.Minute + time.Second)
		}
		assert.Same(t, before, s.consuming(workQueue))
	})
}

func TestLongSetupTimeoutLetsConsumersStartOnABusyBroker(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, oneURL bool) {
		t := s.t
		if oneURL {
			s.connection.URLs = s.connection.URLs[:1]
		}
		log := new(logText)
		s.connection.Logger = slog.New(slog.NewTextHandler(log, nil))
		s.connection.SetupTimeout = 5 * time.Minute
		s.broker.update(func() { s.broker.commandTime = 300 * time.Millisecond })
		var consumers []*ladder.Consumer
		for i := range 20 {
			consumers = append(consumers, s.consume(fmt.Sprint("queue", i), false, 0))
		}
		time.Sleep(15 * time.Minute)
		for _, c := range consumers {
			assert.NoError(t, c.Healthy())
		}
		assert.Zero(t, log.count("connection lost"))
		s.broker.update(func() { s.broker.commandTime = 0 })
		time.Sleep(time.Minute)
	})
}

// The refusals and answers that many consumers get on a cut node are no sign of life.
func TestManyConsumersLeaveACutNode(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, _ bool) {
		t := s.t
		for i := range 100 {
			<-s.consume(fmt.Sprint("queue", i), false, 0).Ready()
		}
		s.reachOnly("")
		s.cut(badNode)
		time.Sleep(leaveLimit)
		assert.NotEqual(t, badNode, s.consuming("queue99").node)
	})
}

func TestConsumersThatDialACutNodeKeepSharingAConnection(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, _ bool) {
		t, log := s.t, new(logText)
		s.connection.Logger = slog.New(slog.NewTextHandler(log, nil))
		for i := range 30 {
			<-s.consume(fmt.Sprint("queue", i), false, 0).Ready()
		}
		s.cut(badNode)
		s.broker.update(func() { s.broker.restart(time.Second) })
		time.Sleep(10 * time.Second)
		s.reachOnly("")
		time.Sleep(2 * time.Minute)
		assert.LessOrEqual(t, log.count("opens its own"), 1)
		assert.Same(t, s.consuming("queue0"), s.consuming("queue29"))
	})
}

func TestSilentQuorumQueueInterruptsItsNeighbourOnce(t *testing.T) {
	t.Parallel()
	for _, urls := range []int{1, 3} {
		inCluster(t, func(s service, passive bool) {
			t, log := s.t, new(logText)
			s.connection.URLs, s.connection.Logger = s.connection.URLs[:urls], slog.New(slog.NewTextHandler(log, nil))
			s.reachOnly("")
			<-s.consume(workQueue, passive, 0).Ready()
			s.broker.update(func() {
				s.broker.declareQueue("silent", amqp.Table{"x-queue-type": "quorum"})
				s.broker.queues["silent"].silent = true
			})
			waiting := s.consume("silent", passive, 0)
			time.Sleep(10 * time.Minute)
			assert.Equal(t, 1, log.count(`retrying" queue=work`), "with %d URLs", urls)
			assert.Zero(t, log.count(`opens its own" queue=work`))
			s.broker.update(func() { s.broker.queues["silent"].silent = false })
			<-waiting.Ready()
		})
	}
}

func TestElectionEndsNoConnection(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		t := s.t
		<-s.consume(workQueue, passive, 0).Ready()
		before := s.consuming(workQueue)
		for range 20 {
			s.broker.update(func() { s.broker.commandTime = time.Millisecond; s.broker.storeBusy.extend(11 * time.Second) })
			time.Sleep(17 * time.Second)
		}
		assert.Same(t, before, s.consuming(workQueue))
	})
}

func TestLogNamesTheNodeButNoPassword(t *testing.T) {
	t.Parallel()
	for url, want := range map[string]string{
		"amqp://user:secret@" + badNode + "/shop":      "host=a.invalid:5672 vhost=shop",
		"amqp://user:s@" + badNode + "/secret@example": "address hidden",
	} {
		inCluster(t, func(s service, passive bool) {
			t := s.t
			log := new(logText)
			s.connection.URLs, s.connection.Logger = []string{url}, slog.New(slog.NewTextHandler(log, nil))
			s.cut(badNode)
			require.Error(t, s.publisherOn(s.connection, passive).Publish(t.Context(), workQueue, anyMessage))
			synctest.Sleep(time.Second)
			assert.NotZero(t, log.count("connection lost"))
			assert.Equal(t, log.count("\n"), log.count(want))
			assert.Zero(t, log.count("secret"))
		})
	}
}
