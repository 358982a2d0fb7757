package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests programs while writes to the metadata hang on all nodes, and all else works.

const (
	hangLength  = 75 * time.Second
	rebindLimit = 6 * time.Second // five seconds, and the pause before a reconnect
)

// withWorkingCluster runs a test with one URL and with three. Another program has declared the
// ladder and the work queue, and the queue "inbox" has the destination "mail".
func withWorkingCluster(t *testing.T, version string, test func(service, *logText)) {
	t.Helper()
	for _, urls := range []int{1, 3} {
		t.Run(fmt.Sprint(version, " urls=", urls), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				sc := scenario{version: version, ladderType: ladder.Quorum, queueType: ladder.Quorum, concurrency: 1}
				sc.messages = []plannedMessage{{name: "any"}}
				s, log := newSimulation(t, &sc, new(history)).newService(), new(logText)
				t.Cleanup(func() { time.Sleep(stallLimit) })
				s.checker.publishing(sc.messages[0])
				s.startConsumer(newProcess("declaring consumer"), false)()
				s.broker.update(func() {
					s.broker.declareQueue("inbox", nil)
					delivery := s.broker.exchanges[s.ladder.DeliveryExchange()]
					delivery.bindings = append(delivery.bindings, binding{"inbox", "*.*.*.*.*.*.*.mail", true})
				})
				s.reachOnly("")
				s.connection.URLs, s.connection.Logger = s.connection.URLs[:urls], slog.New(slog.NewTextHandler(log, nil))
				test(s, log)
			})
		})
	}
}

func (s *simulation) hangWrites(d time.Duration) {
	s.broker.update(func() { s.broker.writesHang.extend(d) })
}

// reconnectPublishers closes the connections that have no consumer.
func (s *simulation) reconnectPublishers() {
	s.broker.update(func() {
		for _, c := range s.broker.connections {
			consumes := false
			for _, ch := range c.channels {
				consumes = consumes || ch.queue != nil
			}
			if !consumes {
				c.close()
			}
		}
	})
	synctest.Wait()
}

// boundPublisher returns a publisher that has made all the ladder's bindings.
func (s service) boundPublisher() *ladder.Publisher {
	p := s.publisherOn(s.connection, false)
	time.Sleep(time.Minute)
	return p
}

// timePublish publishes a message, and returns how long that took.
func (s *simulation) timePublish(p *ladder.Publisher, delay time.Duration) time.Duration {
	s.t.Helper()
	began := time.Now()
	require.NoError(s.t, p.PublishDelayed(s.t.Context(), "mail", delay, anyMessage))
	return time.Since(began)
}

func (s *simulation) assertSendsNothing(p *ladder.Publisher) {
	s.t.Helper()
	err := p.PublishDelayed(s.t.Context(), "mail", 100*time.Second, anyMessage)
	require.ErrorIs(s.t, err, context.DeadlineExceeded)
	assert.True(s.t, ladder.SafeToRetry(err))
}

func TestPublisherReconnectsWhileWritesHang(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ declaresLadder, hangsAfterSetup bool }{{}, {declaresLadder: true}, {hangsAfterSetup: true}} {
		withWorkingCluster(t, oldVersion, func(s service, log *logText) {
			t := s.t
			if c.declaresLadder {
				s.broker.update(func() { delete(s.broker.queues, s.ladder.Level(0)) })
			}
			p := s.boundPublisher()
			s.reconnectPublishers()
			if c.hangsAfterSetup {
				require.NoError(t, p.Ping(t.Context()))
			}
			s.hangWrites(hangLength)
			assert.InDelta(t, 5.5, s.timePublish(p, time.Minute).Seconds(), 0.5)
			for i := range 100 {
				assert.Zero(t, s.timePublish(p, time.Duration(i)*time.Second))
				require.NoError(t, p.Healthy())
				time.Sleep(time.Second)
			}
			time.Sleep(2 * time.Minute)
			s.assertArrived(101)
			assert.Equal(t, 1, log.count("connection lost"))
			assert.Equal(t, 1, log.count("the broker does not answer a binding"))
		})
	}
}

func TestRouteIsBoundWhenWritesResume(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
		p := s.boundPublisher()
		s.broker.update(func() { s.broker.exchanges[s.ladder.Level(4)].bindings = nil })
		s.hangWrites(30 * time.Second)
		s.reconnectPublishers()
		assert.Less(s.t, s.timePublish(p, time.Minute), rebindLimit)
		time.Sleep(time.Minute)
		s.assertArrived(1)

		s.unbindLevels()
		s.timePublish(p, 100*time.Second) // waits for its bindings again
		s.broker.update(func() { assert.Len(s.t, s.broker.queues[s.ladder.Level(6)].ready, 1) })
	})
}

func TestPublisherWaitsForDoubtfulBindings(t *testing.T) {
	t.Parallel()
	// without removes an exchange, which another program declares again without its bindings.
	without := func(s service, name string, meanwhile func()) {
		s.broker.update(func() { delete(s.broker.exchanges, name) })
		meanwhile()
		s.broker.update(func() { s.broker.exchanges[name] = &exchange{kind: amqp.ExchangeTopic} })
	}
	for name, prepare := range map[string]func(service) *ladder.Publisher{
		"first start": func(s service) *ladder.Publisher {
			s.hangWrites(hangLength)
			return s.publisherOn(s.connection, false)
		},
		"route that was never bound": func(s service) *ladder.Publisher {
			p := s.publisherOn(s.connection, false)
			s.timePublish(p, time.Second)
			return p
		},
		"RabbitMQ 4.2": func(s service) *ladder.Publisher {
			s.broker.update(func() { s.broker.version = "4.2.0" })
			return s.boundPublisher()
		},
		"publisher with an Exchange": func(s service) *ladder.Publisher { return s.exchangePublisher() },
		"setup has missed a level": func(s service) *ladder.Publisher {
			p := s.boundPublisher()
			s.hangWrites(hangLength)
			s.reconnectPublishers()
			without(s, s.ladder.Level(0), func() { s.assertSendsNothing(p) })
			return p
		},
		"renewal has missed a level": func(s service) *ladder.Publisher {
			p := s.boundPublisher()
			s.reconnectPublishers()
			require.NoError(s.t, p.Ping(s.t.Context()))
			without(s, s.ladder.Level(3), func() { time.Sleep(time.Minute) })
			return p
		},
		"consumer has missed the delivery exchange": func(s service) *ladder.Publisher {
			<-s.consume(workQueue, false, 0).Ready()
			p := s.boundPublisher()
			without(s, s.ladder.DeliveryExchange(), func() { time.Sleep(time.Minute) })
			return p
		},
		"consumer has missed its queue": func(s service) *ladder.Publisher {
			<-s.consume(workQueue, false, 0).Ready()
			p := s.boundPublisher()
			s.broker.update(func() { s.broker.cutConnections(); delete(s.broker.queues, workQueue) })
			time.Sleep(time.Second)
			return p
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
				p := prepare(s)
				s.hangWrites(hangLength)
				s.reconnectPublishers()
				s.assertSendsNothing(p)
				time.Sleep(hangLength)
				s.timePublish(p, time.Second)
			})
		})
	}
}

func (s service) exchangePublisher() *ladder.Publisher {
	s.broker.update(func() { s.broker.exchanges["events"] = &exchange{kind: amqp.ExchangeFanout} })
	p, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.connection, Exchange: "events"})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, p.Close(context.Background())) })
	time.Sleep(time.Minute)
	return p
}

func TestPublisherWorksBesideOneThatWaitsForWrites(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
		p, waiting := s.boundPublisher(), s.exchangePublisher()
		s.hangWrites(hangLength)
		s.reconnectPublishers()
		for range 100 {
			_ = waiting.Healthy() // starts its setup
			assert.Less(s.t, s.timePublish(p, time.Second), rebindLimit+time.Second)
			time.Sleep(time.Second)
		}
		assert.NoError(s.t, waiting.Healthy())
	})
}

// consumeAtSecondAttempt starts a consumer of the work queue, and counts its second attempts.
func (s service) consumeAtSecondAttempt() *atomic.Int64 {
	t := s.t
	c, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: s.connection, Queue: workQueue, Retry: ladder.FixedSteps{time.Second}})
	require.NoError(t, err)
	var retried atomic.Int64
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		assert.NoError(t, c.Run(t.Context(), func(_ context.Context, d *ladder.Delivery) error {
			if d.Attempt == 1 {
				return errHandler
			}
			retried.Add(1)
			return nil
		}))
	})
	return &retried
}

func TestRetryWaitsForABindingThatWasFoundMissing(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, log *logText) {
		t, retried, p := s.t, s.consumeAtSecondAttempt(), s.boundPublisher()
		s.broker.update(func() { delete(s.broker.exchanges, s.ladder.DeliveryExchange()) })
		require.Eventually(t, func() bool { return log.count("binding the queue failed") > 0 }, time.Minute, time.Second)
		s.readyPublisher() // another program declares the exchange again
		s.broker.update(func() {
			s.broker.exchanges[s.ladder.DeliveryExchange()].bindings = []binding{{workQueue, "*.*.*.*.*.*.*.mail", true}}
		})
		s.reconnectPublishers()
		s.timePublish(p, time.Second)
		s.hangWrites(10 * time.Second)
		time.Sleep(time.Minute)
		assert.EqualValues(t, 1, retried.Load())
	})
}

func TestShortSetupTimeoutOutlastsTheProbe(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
		s.connection.SetupTimeout = 4 * time.Second
		p := s.boundPublisher()
		s.hangWrites(hangLength)
		s.reconnectPublishers()
		assert.Less(s.t, s.timePublish(p, time.Second), s.connection.SetupTimeout)
	})
}

func TestLostAnswerDoesNotBlockNewRoutesForever(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
		p := s.publisherOn(s.connection, false)
		s.timePublish(p, 20*time.Second)
		s.broker.update(func() { s.broker.bindDelay = time.Hour })
		s.reconnectPublishers()
		require.NoError(s.t, p.Ping(s.t.Context()))
		s.timePublish(p, 20*time.Second)
		time.Sleep(5 * time.Second)
		s.broker.update(func() { s.broker.bindDelay = 0 })
		time.Sleep(2 * time.Minute)
		assert.Zero(s.t, s.timePublish(p, 100*time.Second))
	})
}

func TestConsumerStoresRetriesWhileWritesHang(t *testing.T) {
	t.Parallel()
	for _, reconnects := range []int{0, 1} {
		withWorkingCluster(t, oldVersion, func(s service, log *logText) {
			t := s.t
			retried := s.consumeAtSecondAttempt()
			p := s.boundPublisher()
			s.hangWrites(hangLength)
			for range reconnects {
				s.reconnectPublishers()
			}
			for i := range 20 {
				require.NoError(t, p.Publish(t.Context(), workQueue, anyMessage))
				time.Sleep(rebindLimit + time.Second)
				require.EqualValues(t, i+1, retried.Load())
			}
			assert.Equal(t, reconnects, log.count("connection lost"))
		})
	}
}

// Another program has declared the queues and exchanges, so the fleet finds nothing missing. The
// broker answers each binding within a second, but needs far more than five for a batch's routes.
func TestFleetWaitsForItsBindingsOnABusyBrokerThatLostThem(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
		const programs, messages = 20, 30
		var publishers []*ladder.Publisher
		for range programs {
			publishers = append(publishers, s.newService().boundPublisher())
		}
		s.reconnectPublishers()
		s.unbindLevels()
		s.broker.update(func() { s.broker.commandTime = 10 * time.Millisecond })
		ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
		defer cancel()
		var fleet sync.WaitGroup
		for _, p := range publishers {
			fleet.Go(func() { assert.NoError(s.t, p.PublishBatch(ctx, randomBatch(messages, s.ladder.Horizon()))) })
		}
		fleet.Wait()
		time.Sleep(5 * time.Minute)
		// The publishers leave this slow broker many times, and then repeat an unconfirmed message.
		assert.Equal(s.t, programs*messages, s.countDistinctArrivals())
	})
}

func (s *simulation) countDistinctArrivals() int {
	synctest.Wait()
	ids := map[string]bool{}
	s.broker.update(func() {
		for _, m := range s.broker.queues["inbox"].ready {
			ids[m.header.messageID] = true
		}
	})
	return len(ids)
}

func TestUnansweredRenewalEndsNoWorkingConnection(t *testing.T) {
	t.Parallel()
	for _, version := range []string{oldVersion, newVersion} {
		for handlerTime, gap := range map[time.Duration]time.Duration{0: 5 * time.Second, 5 * time.Minute: 5 * time.Minute} {
			withWorkingCluster(t, version, func(s service, log *logText) {
				t := s.t
				<-s.consume(workQueue, false, handlerTime).Ready()
				p := s.boundPublisher()
				s.hangWrites(time.Hour)
				for range 5 * time.Minute / gap {
					require.NoError(t, p.Publish(t.Context(), workQueue, anyMessage))
					time.Sleep(gap - time.Millisecond)
				}
				assert.Zero(t, log.count("connection lost"))
				time.Sleep(7 * time.Second)
				assert.Equal(t, 1, log.count("connection lost"), "when the work is done")
			})
		}
	}
}

// A paused consumer writes only to renew its bindings.
func TestUnansweredRenewalEndsAnIdleConnection(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, newVersion, func(s service, log *logText) {
		s.broker.update(func() { s.pauseQueue(5 * time.Minute) })
		<-s.consume(workQueue, false, 0).Ready()
		s.hangWrites(5 * time.Minute)
		for began := time.Now(); log.count("connection lost") == 0; time.Sleep(time.Second) {
			require.Less(s.t, time.Since(began), renewalLimit+time.Minute)
		}
		assert.NotZero(s.t, log.count("no answer for "+map[int]string{1: "30s", 3: "12s"}[len(s.connection.URLs)]))
	})
}
