package sim_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// This file tests that a panic in a user's callback is logged with its stack, and ends nothing.

// A panickingObserver panics in each method.
type panickingObserver struct{}

func (panickingObserver) Publishing(context.Context, ladder.OutgoingMessage) context.Context {
	panic("in Publishing")
}
func (panickingObserver) Published(context.Context, ladder.PublishEvent) { panic("in Published") }
func (panickingObserver) Handled(context.Context, ladder.HandleEvent)    { panic("in Handled") }
func (panickingObserver) ConnectionUp(ladder.ConnectionEvent)            { panic("in ConnectionUp") }

func (panickingObserver) ConnectionLost(ladder.ConnectionEvent) { panic("in ConnectionLost") }

func (panickingObserver) ConnectionClosed(ladder.ConnectionEvent) { panic("in ConnectionClosed") }
func (panickingObserver) Blocked(ladder.ConnectionEvent)          { panic("in Blocked") }
func (panickingObserver) Unblocked(ladder.ConnectionEvent)        { panic("in Unblocked") }
func (panickingObserver) HoldBackBegan(ladder.HoldBackEvent)      { panic("in HoldBackBegan") }

func (panickingObserver) HoldBackEnded(ladder.HoldBackEvent) { panic("in HoldBackEnded") }

func observerPanicsIn(log *logText, method string) int {
	return log.count(`panic="in ` + method + `" stack="goroutine`)
}

func TestPublisherSurvivesItsObserver(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, newVersion, func(s service, log *logText) {
		t := s.t
		s.connection.Observer = panickingObserver{}
		p := s.boundPublisher()
		s.broker.update(func() {
			for _, c := range s.broker.connections {
				c.channel(0).send(protocol.ConnectionBlocked, "low on memory")
			}
		})
		synctest.Wait()
		s.reconnectPublishers()

		require.NoError(t, p.Publish(t.Context(), "mail", anyMessage))
		message := ladder.Message{Destination: "mail", Publishing: anyMessage}
		require.NoError(t, p.PublishBatch(t.Context(), []ladder.Message{message, message}))
		require.NoError(t, p.Close(t.Context()))
		for method, calls := range map[string]int{
			"Publishing": 3, "Published": 3,
			"ConnectionUp": 2, "ConnectionLost": 1, "ConnectionClosed": 1,
			"Blocked": 1, "Unblocked": 1,
		} {
			assert.Equal(t, calls, observerPanicsIn(log, method), method)
		}
	})
}

func TestConsumerSurvivesItsObserver(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, newVersion, func(s service, log *logText) {
		t := s.t
		s.connection.Observer = panickingObserver{}
		config := ladder.ConsumerConfig{Connection: s.connection, Queue: workQueue, Destinations: []string{workQueue}}
		c, err := ladder.NewConsumer(s.ladder, config)
		require.NoError(t, err)
		handler := func(_ context.Context, d *ladder.Delivery) error {
			if d.Attempt == 1 {
				return ladder.UnavailableFor(assert.AnError, time.Second)
			}
			return nil
		}
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { assert.NoError(t, c.Run(t.Context(), handler)) })

		require.NoError(t, s.boundPublisher().Publish(t.Context(), workQueue, anyMessage))
		require.Eventually(t, func() bool { return observerPanicsIn(log, "Handled") == 2 }, time.Minute, time.Second)
		assert.Equal(t, 1, observerPanicsIn(log, "HoldBackBegan"))
		assert.Equal(t, 1, observerPanicsIn(log, "HoldBackEnded"))
		assert.Equal(t, 2, log.count(`msg="ladder: the Observer panicked" queue=`+workQueue+" message_id="))
		assert.NoError(t, c.Healthy())
	})
}
