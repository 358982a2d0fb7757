package sim_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests consumers whose quorum queue is being deleted, or only seems to be.

const (
	doomedQueue = "doomed"
	// A cancelled consumer is back on the shared connection within returnLimit.
	returnLimit = time.Minute
)

// startDoomed creates doomedQueue, and returns its consumer when that is ready.
func (s service) startDoomed(passive bool) *ladder.Consumer {
	s.createDoomed()
	c := s.consume(doomedQueue, passive, 0)
	<-c.Ready()
	return c
}

func (s service) createDoomed() {
	s.broker.update(func() { s.broker.declareQueue(doomedQueue, map[string]any{"x-queue-type": "quorum"}) })
}

// besideHandler runs a test beside a handler that must not be interrupted.
func besideHandler(t *testing.T, test func(s service, passive bool)) {
	t.Helper()
	const handlerTime = 15 * time.Minute
	inCluster(t, func(s service, passive bool) {
		<-s.consume(workQueue, passive, handlerTime).Ready()
		require.NoError(s.t, s.publisherOn(s.connection, passive).Publish(s.t.Context(), workQueue, anyMessage))
		defer time.Sleep(handlerTime)
		test(s, passive)
	})
}

func (s service) cancelDoomed() {
	s.broker.update(func() { s.broker.queues[doomedQueue].consumers[0].takeBack() })
}

func (s service) openConnections() (n int) {
	s.broker.update(func() {
		for _, c := range s.broker.connections {
			if c.client == s.client && !c.closed {
				n++
			}
		}
	})
	return n
}

func TestDeletedQueueInterruptsNoNeighbour(t *testing.T) {
	t.Parallel()
	for _, length := range []time.Duration{0, time.Second, 2 * time.Minute} {
		besideHandler(t, func(s service, passive bool) {
			t := s.t
			doomed := s.startDoomed(passive)
			shared := s.consuming(workQueue)
			connections := s.openConnections()
			for range 3 {
				s.broker.update(func() { s.broker.deleteSlowly(doomedQueue, length) })
				time.Sleep(length + returnLimit)
				assert.Equal(t, connections, s.openConnections(), "also while the queue is missing")
				s.createDoomed()
				time.Sleep(returnLimit)
				require.NoError(t, doomed.Healthy())
				require.Same(t, shared, s.consuming(workQueue), "the neighbour has lost its connection")
				require.Same(t, shared, s.consuming(doomedQueue), "the consumer has not returned")
			}
		})
	}
}

// From RabbitMQ 4.3 on, consumer_timeout cancels a consumer just as a deletion does.
func TestCancelledConsumerResumesAtOnceAndReturnsSoon(t *testing.T) {
	t.Parallel()
	besideHandler(t, func(s service, passive bool) {
		t := s.t
		doomed := s.startDoomed(passive)
		connections := s.openConnections()
		for range 5 {
			s.cancelDoomed()
			time.Sleep(time.Second)
			require.NoError(t, doomed.Healthy())
			time.Sleep(returnLimit)
			require.Equal(t, connections, s.openConnections())
		}
	})
}

func TestCancelledConsumerNeedsNoFurtherConnection(t *testing.T) {
	t.Parallel()
	besideHandler(t, func(s service, passive bool) {
		t := s.t
		doomed := s.startDoomed(passive)
		shared := s.consuming(workQueue)
		s.reachOnly("no node") // as at a limit on connections
		s.broker.update(func() { s.broker.deleteSlowly(doomedQueue, 5*time.Second) })
		time.Sleep(6 * time.Second)
		s.createDoomed()
		time.Sleep(10 * time.Second)
		require.NoError(t, doomed.Healthy())
		assert.Same(t, shared, s.consuming(doomedQueue), "the shared connection was lost")
	})
}

func TestCancelledConsumerWithoutNeighboursKeepsItsConnection(t *testing.T) {
	t.Parallel()
	inCluster(t, func(s service, passive bool) {
		s.startDoomed(passive)
		before := s.consuming(doomedQueue)
		s.cancelDoomed()
		time.Sleep(returnLimit)
		assert.Same(s.t, before, s.consuming(doomedQueue), "the consumer has changed its connection")
	})
}
