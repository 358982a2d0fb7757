package sim_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/inside"
)

// This file tests what consumers do on the broker while no message arrives.

const (
	noticeLimit  = 20 * time.Second // for a pause, or a deleted queue or exchange
	renewalLimit = 2 * time.Minute
)

// whileIdle runs a test while the scenario's replicas are idle. They have started almost at once.
func whileIdle(t *testing.T, sc scenario, test func(*simulation)) {
	t.Helper()
	sc.version, sc.ladderType, sc.queueType, sc.concurrency, sc.batchSize = newVersion, ladder.Quorum, ladder.Classic, 1, 1
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, &sc, new(history))
		for i := range s.replicas {
			s.stops = append(s.stops, s.startReplica(i))
			time.Sleep(time.Microsecond)
		}
		time.Sleep(renewalLimit)
		test(s)
		for _, stop := range s.stops {
			stop()
		}
		time.Sleep(stallLimit)
		assert.Empty(t, s.history.failureText())
	})
}

// loadDuring waits, and returns the broker's load in that time.
func (s *simulation) loadDuring(d time.Duration) (l load) {
	s.broker.update(func() { s.broker.load = load{} })
	synctest.Sleep(d)
	s.broker.update(func() { l = s.broker.load })
	return l
}

// isBoundAfter waits, and reports whether the consumer's destination has a binding.
func (s *simulation) isBoundAfter(d time.Duration) (bound bool) {
	synctest.Sleep(d)
	key, _ := s.ladder.BindingKey(workQueue)
	s.broker.update(func() {
		bound = slices.ContainsFunc(s.broker.exchanges[s.ladder.DeliveryExchange()].bindings, func(b binding) bool { return b.key == key })
	})
	return bound
}

// deleteBindings deletes the ladder's bindings, and the queues and exchanges with the given names.
func (s *simulation) deleteBindings(queue, exchange string) {
	s.broker.update(func() {
		s.broker.exchanges[s.ladder.DeliveryExchange()].bindings = nil
		delete(s.broker.queues, queue)
		delete(s.broker.exchanges, exchange)
	})
}

func TestIdleConsumersWriteLittleAndEvenly(t *testing.T) {
	t.Parallel()
	const replicas, commandsASecond, window, windows = 100, 0.49, 4 * time.Second, 60
	whileIdle(t, scenario{replicas: replicas}, func(s *simulation) {
		total, most := 0, 0
		for range windows {
			l := s.loadDuring(window)
			assert.Zero(t, l.errors)
			total, most = total+l.commands, max(most, l.commands)
		}
		assert.Less(t, float64(total)/replicas/windows/window.Seconds(), commandsASecond)
		assert.Less(t, float64(most), 2.5*float64(total)/windows, "the busiest window")
	})
}

func TestIdleConsumersNoticeAPauseAndItsEnd(t *testing.T) {
	t.Parallel()
	whileIdle(t, scenario{replicas: 30}, func(s *simulation) {
		s.broker.update(func() { s.pauseQueue(time.Minute) })
		time.Sleep(noticeLimit)
		s.broker.update(func() { assert.Empty(t, s.broker.queues[workQueue].consumers) })
		time.Sleep(time.Minute - noticeLimit + 6*time.Second)
		s.broker.update(func() { assert.Len(t, s.broker.queues[workQueue].consumers, s.replicas) })
	})
}

func TestDeletedBindingIsRenewed(t *testing.T) {
	t.Parallel()
	whileIdle(t, scenario{replicas: 1}, func(s *simulation) {
		for range 20 {
			s.deleteBindings("", "")
			assert.True(t, s.isBoundAfter(renewalLimit))
			time.Sleep(7 * time.Second)
		}
	})
}

func TestDeletedObjectBringsTheRenewalForward(t *testing.T) {
	t.Parallel()
	for _, temporary := range []bool{false, true} {
		whileIdle(t, scenario{replicas: 1, temporary: temporary}, func(s *simulation) {
			l, queue := s.ladder.String(), s.ladder.EntryQueue(workQueue)
			objects := [][2]string{{queue, ""}, {"", queue}, {"", entry.Of(l, workQueue).Input()}, {"", entry.Of(l, workQueue).Splitter()}}
			if temporary {
				queue = entry.SharedQueue(l)
				objects = [][2]string{{queue, ""}, {"", queue}, {"", entry.SharedInput(l)}, {"", entry.Of(l, workQueue).Presence()}}
			}
			for _, o := range slices.Repeat(objects, 2) { // a regular renewal can repair one of the two
				s.deleteBindings(o[0], o[1])
				assert.True(t, s.isBoundAfter(noticeLimit), "queue %q, exchange %q", o[0], o[1])
			}
			assert.Zero(t, s.loadDuring(renewalLimit).errors)
		})
	}
}

func TestFailedRenewalIsRepeatedSoon(t *testing.T) {
	t.Parallel()
	whileIdle(t, scenario{replicas: 1}, func(s *simulation) {
		for range 2 {
			s.deleteBindings("", s.ladder.DeliveryExchange())
			assert.NotZero(t, s.loadDuring(noticeLimit).errors)
			s.broker.update(func() { s.broker.exchanges[s.ladder.DeliveryExchange()] = &exchange{kind: "topic"} })
			assert.True(t, s.isBoundAfter(noticeLimit))
		}
	})
}

func TestReconnectRenewsTheBindings(t *testing.T) {
	t.Parallel()
	whileIdle(t, scenario{replicas: 1}, func(s *simulation) {
		s.deleteBindings("", "")
		s.broker.update(s.broker.cutConnections)
		assert.True(t, s.isBoundAfter(5*time.Second))
	})
}

// A retry declares the objects that it needs, and so hides that they were missing.
func TestDeclaringForARetryRenewsTheBindings(t *testing.T) {
	t.Parallel()
	failing := plannedMessage{name: "m000", handlerTime: 2 * time.Second, results: []result{resultError}}
	whileIdle(t, scenario{replicas: 1, messages: []plannedMessage{failing}}, func(s *simulation) {
		s.await(s.startPublisher(), "the publisher")
		s.deleteBindings(s.ladder.EntryQueue(workQueue), s.ladder.EntryQueue(workQueue))
		assert.True(t, s.isBoundAfter(failing.handlerTime+time.Second))
	})
}

// Otherwise the renewal could undo an Unbind that follows Run.
func TestShutdownWaitsForARenewal(t *testing.T) {
	t.Parallel()
	whileIdle(t, scenario{}, func(s *simulation) {
		shared := s.connect(&client{name: "consumers"}) // the other consumer keeps it open
		start := func(queue string) (c *ladder.Consumer, stop func()) {
			c, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: shared, Queue: queue, Destinations: []string{queue}})
			require.NoError(s.t, err)
			ctx, cancel := context.WithCancel(s.t.Context())
			var running sync.WaitGroup
			running.Go(func() { s.checkStop(queue, c.Run(ctx, s.handler(nil))) })
			<-c.Ready()
			return c, func() { cancel(); running.Wait() }
		}
		_, stopOther := start("other")
		defer stopOther()
		c, stop := start(workQueue)
		s.broker.update(func() { s.broker.bindDelay = 200 * time.Millisecond })
		inside.Of(s.ladder).BinderOf(c).RequestRenewal()
		synctest.Wait()
		stop()
		s.deleteBindings("", "")
		assert.False(t, s.isBoundAfter(time.Second))
	})
}

// The consumers' checks find nothing missing if a publisher has already declared the ladder again.
func TestDeclaringTheLadderRenewsTheBindings(t *testing.T) {
	t.Parallel()
	whileIdle(t, scenario{}, func(s *simulation) {
		shared := s.connect(&client{name: "service"})
		ctx, stop := context.WithCancel(s.t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		const consumers = 100
		for i := range consumers {
			queue := fmt.Sprint("queue", i)
			c, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: shared, Queue: queue, Destinations: []string{"news"}})
			require.NoError(s.t, err)
			running.Go(func() { s.checkStop(queue, c.Run(ctx, s.handler(nil))) })
			<-c.Ready()
		}
		equalLadder, err := ladder.New(s.ladder.Config())
		require.NoError(s.t, err)
		for round, l := range []*ladder.Ladder{s.ladder, equalLadder} {
			time.Sleep(time.Second)
			s.broker.update(func() { clear(s.broker.exchanges) })
			p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: shared})
			require.NoError(s.t, err)
			s.broker.update(func() { s.checker.publishing(plannedMessage{name: "first"}) })
			require.NoError(s.t, p.PublishDelayed(ctx, "news", time.Second, amqp.Publishing{Body: []byte("first")}))
			require.NoError(s.t, p.Close(ctx))
			time.Sleep(2 * time.Second)
			s.broker.update(func() {
				for i := range consumers {
					require.Len(s.t, s.broker.queues[fmt.Sprint("queue", i)].ready, round+1)
				}
			})
		}
	})
}
