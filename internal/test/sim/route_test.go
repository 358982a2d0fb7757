package sim_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops"
)

// This file tests how a consumer gives its destinations their route.

// bindDirectly binds the work queue to the delivery exchange, as another library would.
func (s workSite) bindDirectly(destination string) {
	key, err := s.ladder.BindingKey(destination)
	require.NoError(s.t, err)
	s.broker.update(func() {
		delivery := s.broker.exchanges[s.ladder.DeliveryExchange()]
		delivery.bindings = append(delivery.bindings, binding{destination: workQueue, key: key, toQueue: true})
	})
}

// firstQueues returns the queues to which the delivery exchange routes a message with a delay.
func (s workSite) firstQueues(destination string, delay time.Duration) (names []string) {
	r, err := s.ladder.Route(delay, destination)
	require.NoError(s.t, err)
	s.broker.update(func() {
		for _, q := range s.broker.route(s.ladder.DeliveryExchange(), r.Key) {
			names = append(names, q.name)
		}
	})
	return names
}

func (s *simulation) setMark(mark entry.Mark) {
	s.broker.update(func() {
		s.broker.exchanges[string(mark)] = &exchange{kind: amqp.ExchangeFanout, bindings: []binding{{destination: string(mark)}}}
	})
}

func TestConsumerRemovesADirectBinding(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		viaEntry := []string{s.ladder.EntryQueue(workQueue)}
		s.run(untilInterrupted)
		assert.Equal(s.t, viaEntry, s.firstQueues(workQueue, time.Second))
		assert.Equal(s.t, []string{workQueue}, s.firstQueues(workQueue, 0))
		// The first binding is that of a replica which has not seen the splitter yet.
		for _, limit := range []time.Duration{3 * time.Second, renewalLimit} {
			s.bindDirectly(workQueue)
			time.Sleep(limit)
			assert.Equal(s.t, viaEntry, s.firstQueues(workQueue, time.Second), "after %v", limit)
		}
	})
}

func TestRenewalFollowsTheMarkOfIsolation(t *testing.T) {
	t.Parallel()
	for _, version := range []string{oldVersion, newVersion} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			s.broker.update(func() { s.broker.version = version })
			mark := entry.Of(s.ladder.String(), workQueue).Isolated()
			s.run(untilInterrupted)
			s.setMark(mark)
			time.Sleep(renewalLimit)
			assert.Equal(s.t, []string{s.ladder.EntryQueue(workQueue)}, s.firstQueues(workQueue, 0), version)
			s.broker.update(func() { delete(s.broker.exchanges, string(mark)) })
			time.Sleep(renewalLimit)
			assert.Equal(s.t, []string{workQueue}, s.firstQueues(workQueue, 0), version)
		})
	}
}

func TestRouteDependsOnTheKindOfQueue(t *testing.T) {
	t.Parallel()
	hour := time.Hour.Milliseconds()
	own := func(l *ladder.Ladder) string { return l.EntryQueue(workQueue) }
	shared := func(l *ladder.Ladder) string { return entry.SharedQueue(l.String()) }
	direct := func(*ladder.Ladder) string { return workQueue }
	for _, c := range []struct {
		arguments          amqp.Table
		delayed, undelayed func(*ladder.Ladder) string
	}{
		{amqp.Table{"x-max-length": int64(9), "x-overflow": "reject-publish"}, own, direct},
		{amqp.Table{"x-expires": hour, "x-max-length": int64(9), "x-overflow": "reject-publish"}, own, direct},
		{amqp.Table{"x-expires": hour}, direct, direct},
		{amqp.Table{"x-expires": hour, "x-queue-type": "classic"}, shared, shared},
	} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			s.config.QueueArguments = c.arguments
			s.run(untilInterrupted)
			assert.Equal(s.t, []string{c.delayed(s.ladder)}, s.firstQueues(workQueue, time.Second), "%v", c.arguments)
			assert.Equal(s.t, []string{c.undelayed(s.ladder)}, s.firstQueues(workQueue, 0), "%v", c.arguments)
		})
	}
}

// queue.unbind has no form without an answer, so a move could take a round trip for each destination.
func TestMoveOfManyDestinationsTakesNoMoreRoundTrips(t *testing.T) {
	t.Parallel()
	var took []time.Duration
	for _, c := range []struct {
		version string
		n       int
	}{{"4.4.2", 1}, {"4.4.2", 40}, {newVersion, 40}} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			s.broker.update(func() { s.broker.version = c.version })
			s.config.Destinations = nil
			_, stop := s.run(untilInterrupted)
			stop()
			for i := range c.n {
				s.config.Destinations = append(s.config.Destinations, fmt.Sprint("d", i))
				s.bindDirectly(s.config.Destinations[i])
			}
			s.broker.update(func() { s.broker.roundTrip = 100 * time.Millisecond })
			began := time.Now()
			s.run(func(context.Context, *ladder.Delivery) error { return nil })
			took = append(took, time.Since(began))
			assert.False(s.t, slices.ContainsFunc(s.config.Destinations, func(destination string) bool {
				return slices.Contains(s.firstQueues(destination, time.Second), workQueue)
			}))
		})
	}
	assert.Equal(t, took[0], took[1])
	assert.Equal(t, took[0], took[2], "with a guard")
}

// From 3.11 to 4.2, the old route stays for a moment.
func TestNobodyLeavesAQueueBoundTwice(t *testing.T) {
	t.Parallel()
	for name, bind := range map[string]func(workSite){
		"a consumer that stops at once": func(s workSite) {
			_, stop := s.run(untilInterrupted)
			stop()
		},
		"a consumer that stops while it starts": func(s workSite) {
			s.broker.update(func() { s.broker.roundTrip = 100 * time.Millisecond })
			c, err := ladder.NewConsumer(s.ladder, s.config)
			require.NoError(s.t, err)
			ctx, cancel := context.WithCancel(s.t.Context())
			go func() {
				for len(s.firstQueues(workQueue, time.Second)) < 2 {
					time.Sleep(time.Millisecond)
				}
				cancel()
			}()
			require.ErrorIs(s.t, c.Run(ctx, untilInterrupted), ladder.ErrNotConnected)
		},
		"an operator": func(s workSite) {
			o, err := ops.New(ops.Config{Ladder: s.ladder, Connection: s.config.Connection})
			require.NoError(s.t, err)
			defer o.Close()
			require.NoError(s.t, o.Bind(s.t.Context(), workQueue, workQueue))
		},
	} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			s.broker.update(func() { s.broker.version = "4.0.5" })
			s.config.Destinations = nil
			_, stop := s.run(untilInterrupted)
			stop()
			s.bindDirectly(workQueue)
			s.config.Destinations = []string{workQueue}
			bind(s)
			assert.Equal(s.t, []string{s.ladder.EntryQueue(workQueue)}, s.firstQueues(workQueue, time.Second), name)
		})
	}
}
